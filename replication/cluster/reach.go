package cluster

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// Heartbeats arrive on the leader's connections, so they do not show that a follower can connect to the leader. Nor do
// pooled connections, which outlive a DNS outage or a new firewall rule. A follower therefore probes its leader on a
// new connection.

const (
	probeInterval    = 4 * tickInterval
	prefetchInterval = 10 * time.Second
)

// leaderProbe is one request for the leader's Info.
type leaderProbe struct {
	leader string
	done   chan struct{} // closed once info and err are set
	info   Info
	err    error
}

// leaderProbes lets concurrent callers share a probe.
type leaderProbes struct {
	mu            sync.Mutex
	pending, last *leaderProbe
}

// forwardFault is the report of a follower that gets heartbeats, but repeatedly fails to connect to its leader.
type forwardFault struct {
	Leader  string `json:"leader"`
	Error   string `json:"error"`
	CanLead bool   `json:"can_lead,omitempty"` // it reaches a majority without the leader
}

// leaderUnreachableError describes a failure to connect to the leader.
func leaderUnreachableError(leader string, err error) error {
	return fmt.Errorf("cannot forward clients to the leader %s: %w", leader, shortNetError(err))
}

// remoteLeaderAddress returns the leader's address, or "" if there is no leader or it is this node.
func (n *Node) remoteLeaderAddress() string {
	if leader := n.leaderAddress(); leader != n.Address {
		return leader
	}
	return ""
}

// probe tests whether this node can connect to the member at address, and returns that member's Info. It opens a new
// connection, because a pooled one can outlive a DNS outage or a new firewall rule. It waits about as long as a client
// would.
func (n *Node) probe(ctx context.Context, address string) (info Info, err error) {
	timeout := min(max(n.Wait, time.Second), handshakeTimeout)
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	request, err := http.NewRequest(http.MethodGet, "https://"+address+infoPath, nil)
	if err != nil {
		return info, err
	}

	conn, err := n.dialTLS(ctx, address, protocolHTTP)
	if err != nil {
		return info, err
	}
	defer conn.NetConn().Close()

	stop := interruptWhenDone(ctx, conn)
	defer stop()

	info, err = requestInfoOver(conn, request)
	if err != nil {
		return info, err
	}

	isResponder := func(member Member) bool { return member.ID == info.ID }
	if !slices.ContainsFunc(n.membersAt(address), isResponder) {
		return info, fmt.Errorf("its address leads to another node, %s", info.Address)
	}
	return info, nil
}

// requestInfoOver sends request on conn, and decodes the Info in the response.
func requestInfoOver(conn io.ReadWriter, request *http.Request) (info Info, err error) {
	if err := request.Write(conn); err != nil {
		return info, err
	}

	reader := bufio.NewReader(io.LimitReader(conn, maxPeerJSONBytes))
	response, err := http.ReadResponse(reader, request)
	if err != nil {
		return info, err
	}

	err = json.NewDecoder(response.Body).Decode(&info)
	return info, err
}

// probeLeader returns the running probe of the leader, which it starts if necessary, and the last finished one or nil.
func (n *Node) probeLeader(leader string) (pending, last *leaderProbe) {
	probes := &n.leaderProbes
	probes.mu.Lock()
	defer probes.mu.Unlock()

	if probes.last != nil && probes.last.leader != leader {
		probes.last = nil
	}

	if probes.pending == nil || probes.pending.leader != leader {
		probe := &leaderProbe{leader: leader, done: make(chan struct{})}
		probes.pending = probe
		go n.runLeaderProbe(probe)
	}

	return probes.pending, probes.last
}

// runLeaderProbe requests the leader's Info, and stores the result in probe. That becomes the last finished probe,
// unless a probe of another leader has replaced it meanwhile.
func (n *Node) runLeaderProbe(probe *leaderProbe) {
	defer close(probe.done)

	ctx, cancel := n.untilLeaderChanges(n.ctx, probe.leader, handshakeTimeout)
	defer cancel()
	probe.info, probe.err = n.probe(ctx, probe.leader)

	probes := &n.leaderProbes
	probes.mu.Lock()
	defer probes.mu.Unlock()

	if probes.pending == probe {
		probes.pending = nil
		probes.last = probe
	}
}

// checkLeader returns an error if this node's leader cannot be reached on a new connection, or reports that its writes
// hang. It returns nil if no other node is the leader.
func (n *Node) checkLeader() error {
	leader := n.remoteLeaderAddress()
	if leader == "" {
		return nil
	}

	// Health checks must not time out, so fall back on the previous probe, if there is one, when this one is slow.
	probe, last := n.probeLeader(leader)
	select {
	case <-probe.done:
	case <-time.After(tickInterval):
		probe = last
	}

	switch {
	case probe == nil:
		return leaderUnreachableError(leader, context.DeadlineExceeded)
	case probe.err != nil:
		return leaderUnreachableError(leader, probe.err)
	case probe.info.Stalled != "":
		return errors.New("the leader is stalled: " + probe.info.Stalled)
	}
	return nil
}

// LeaderAccepts returns an error if this follower's leader refuses new clients or enqueues. It does not block, but uses
// the cached result of the last probe of the leader. Call Node.Stalled first to refresh that cache.
func (n *Node) LeaderAccepts() error {
	n.leaderProbes.mu.Lock()
	probe := n.leaderProbes.last
	n.leaderProbes.mu.Unlock()

	switch {
	case probe == nil || probe.leader != n.remoteLeaderAddress():
		return nil // nothing is known about the current leader
	case probe.info.Refuses != "":
		return errors.New("the leader refuses new clients: " + probe.info.Refuses)
	case probe.info.Unwritable != "":
		return errors.New("the leader refuses enqueues: " + probe.info.Unwritable)
	}
	return nil
}

// forwardFault returns why this node cannot forward clients to the current leader, or nil. It does not block.
func (n *Node) forwardFault() *forwardFault {
	if fault := n.lastForwardFault.Load(); fault != nil && fault.Leader == n.leaderAddress() {
		return fault
	}
	return nil
}

// ReachesLeader reports whether this node leads, or has a leader to which it can forward clients. It does not block.
func (n *Node) ReachesLeader() bool { return n.HasLeader() && n.forwardFault() == nil }

// probeLoop periodically tests whether this follower can connect to its leader, as it must to forward clients.
// Heartbeats do not show that, because the leader opens their connections. After two failures in a row it records a
// fault, which the node reports until a probe succeeds or the leader changes.
func (n *Node) probeLoop() {
	var failedLeader string // the leader at the last probe, if that failed
	for n.awaitNextProbe() {
		leader := n.remoteLeaderAddress()
		if leader == "" { // there is no leader, or it is this node
			failedLeader = ""
			if n.Leads() {
				n.clearForwardFault()
			}
			continue
		}

		probe, _ := n.probeLeader(leader)
		<-probe.done

		switch {
		case probe.err == nil:
			failedLeader = ""
			n.clearForwardFault()
		case failedLeader != leader: // the first failure, which is normal just before an election
			failedLeader = leader
		case n.ctx.Err() != nil: // the node is shutting down
		case leader != n.leaderAddress(): // the leader has changed during the probe
		default: // a repeated failure
			n.noteForwardFault(leader, probe.err)
		}
	}
}

// awaitNextProbe sleeps for about probeInterval, and wakes together with the node's other periodic loops. It returns
// false if the node closes.
func (n *Node) awaitNextProbe() bool { return n.sleep(probeInterval - n.sinceTick()) }

// clearForwardFault forgets the last failure to reach the leader, if any, and logs the recovery.
func (n *Node) clearForwardFault() {
	if previous := n.lastForwardFault.Swap(nil); previous != nil {
		n.Log.Info("this server serves new clients again")
	}
}

// noteForwardFault reports that new connections to the leader fail. If established ones are silent too, it disconnects
// their clients.
func (n *Node) noteForwardFault(leader string, err error) {
	if n.forwardFault() == nil {
		n.Log.Warn("cannot forward clients to the leader: check DNS and the network",
			"leader", leader, "error", shortNetError(err))
	}

	n.lastForwardFault.Store(&forwardFault{
		Leader:  leader,
		Error:   leaderUnreachableError(leader, err).Error(),
		CanLead: n.reachesMajorityWithout(leader),
	})

	// Test the established connections with a request, which uses a pooled one if it can.
	ctx, cancel := n.untilLeaderChanges(n.ctx, leader, aliveTimeout)
	defer cancel()

	pingErr := n.callPeer(ctx, http.MethodGet, leader, infoPath, nil, new(Info))
	if pingErr != nil && leader == n.leaderAddress() {
		const noException = ""
		n.closeForwardedExcept(noException)
	}
}

// reachesMajorityWithout reports whether this node can connect to enough voters to replace the leader.
func (n *Node) reachesMajorityWithout(leader string) bool {
	voters := n.voters()
	var reached atomic.Int32
	var wg sync.WaitGroup

	for _, voter := range voters {
		address := hostPort(voter.Address)
		if address == leader {
			continue
		}
		if address == n.Address {
			reached.Add(1)
			continue
		}

		wg.Go(func() {
			if _, err := n.probe(n.ctx, address); err == nil {
				reached.Add(1)
			}
		})
	}

	wg.Wait()
	return int(reached.Load()) > len(voters)/2
}

// unreachableLoop transfers leadership if a majority can connect to each other, but not to this node. Raft would keep
// it in office, because the connections that it opens itself still work.
func (n *Node) unreachableLoop() {
	for n.awaitNextProbe() {
		if !n.Leads() {
			continue
		}

		peers, _, _ := n.queryVoters()
		var candidates []string
		for _, peer := range peers {
			fault := peer.Info.ForwardFault // its failure to connect to a leader, if any
			cannotReachUs := fault != nil && fault.Leader == n.Address
			if cannotReachUs && fault.CanLead && peer.Info.ProblemCode == "" {
				candidates = append(candidates, peer.Address)
			}
		}

		voterCount := len(peers) + 1 // including this node
		if len(candidates) <= voterCount/2 {
			continue
		}

		successor := candidates[0]
		n.Log.Warn("transferring leadership to another server", "server", successor,
			"reason", "a majority cannot connect to this one")
		if err := n.giveWay(successor); err != nil {
			n.Log.Warn("leadership transfer failed", "error", err)
		}
	}
}

// prefetchLoop keeps every member's name resolved. Followers rarely connect to each other, but one of them may be
// elected while DNS is down.
func (n *Node) prefetchLoop() {
	if n.dialer == nil {
		return // a custom Options.Dial resolves names itself
	}

	var known []Member
	var prefetchedAt time.Time
	for {
		members := n.members()
		membersChanged := !slices.Equal(members, known)
		if membersChanged || time.Since(prefetchedAt) >= prefetchInterval {
			known = members
			prefetchedAt = time.Now()
			for _, member := range members {
				if member.Address != n.Address {
					n.dialer.Prefetch(member.Address)
				}
			}
		}

		if !n.awaitTick() {
			return
		}
	}
}

package cluster

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// Heartbeats are small, so they can arrive while entries do not, as with a wrong MTU. Raft then keeps a leader that
// commits nothing. It cannot transfer leadership either, because no follower gets its whole log. So it steps down.
//
// Commits also stop while the followers' disks are slow or full, which no other leader would change. A large request
// that needs no disk tells the two cases apart.

const (
	noCommitFor         = 3 * time.Second // how long entries must wait before the leader tests its network
	largeRequestBytes   = 10 << 10        // more than a jumbo frame holds
	largeRequestTimeout = 3 * time.Second
)

// stuckLeaderLoop makes this node step down if it leads, but commits nothing because only its heartbeats reach the
// followers. It must not wait for n.roleMu, which a transfer holds while its last commit hangs.
func (n *Node) stuckLeaderLoop() {
	r := n.raft.Load()
	var term, committed uint64
	var stuckSince time.Time
	isStuck := func() bool {
		return r.State() == raft.Leader && r.CurrentTerm() == term &&
			r.CommitIndex() == committed && committed < r.LastIndex()
	}

	for n.awaitTick() {
		if !isStuck() {
			term, committed = r.CurrentTerm(), r.CommitIndex()
			stuckSince = time.Now()
			continue
		}
		if time.Since(stuckSince) < noCommitFor {
			continue
		}

		cause := n.testLargeRequests()
		if cause != nil && isStuck() && n.ctx.Err() == nil {
			n.stepAside(term, "its heartbeats reach the other servers, but larger requests do not: check its network and MTU",
				"error", cause)
		}
		stuckSince = time.Now()
	}
}

// testLargeRequests returns an error if too few voters for a commit respond to a large request or accept entries, while
// enough of them accept heartbeats. Without heartbeats, Raft's own timeout applies.
//
// The other voters may be too few to elect a leader, but this node cannot know: one that is silent may be unreachable
// only from here. Stepping down in vain costs little, since nothing is committed either way.
func (n *Node) testLargeRequests() error {
	ctx, cancel := context.WithTimeout(n.ctx, max(largeRequestTimeout, n.Timeout))
	defer cancel()

	others := n.otherVotersByProgress()
	failures := make([]error, len(others))
	var wg sync.WaitGroup
	begin := time.Since(n.startedAt)
	for i, voter := range others {
		wg.Go(func() { failures[i] = n.sendLargeRequest(ctx, hostPort(voter.Address)) })
	}
	wg.Wait()
	<-ctx.Done() // if the connections were refused at once, there has been no time for a heartbeat

	var reached, alive int
	for i, voter := range others {
		follower := n.contactWith(voter.ID)
		if failures[i] == nil || follower.advancedAt > begin-noCommitFor/2 {
			reached++
		}
		if follower.lastAckedSend > begin {
			alive++
		}
	}

	followersNeeded := (len(others) + 1) / 2 // for a majority that includes this node
	if reached >= followersNeeded || alive < followersNeeded {
		return nil
	}
	return errors.Join(failures...)
}

// sendLargeRequest returns nil once the node at address begins any response to a large request on a new connection.
func (n *Node) sendLargeRequest(ctx context.Context, address string) error {
	conn, err := n.dialTLS(ctx, address, protocolHTTP)
	if err != nil {
		return err
	}
	defer conn.NetConn().Close()

	stop := interruptWhenDone(ctx, conn)
	defer stop()

	// It takes a single write to fill a jumbo frame. net/http would write 4 KiB at a time.
	const format = "GET %s HTTP/1.0\r\nPadding: %s\r\n\r\n"
	if _, err := fmt.Fprintf(conn, format, processIDPath, strings.Repeat("x", largeRequestBytes)); err != nil {
		return err
	}

	_, err = conn.Read(make([]byte, 1))
	return err
}

// leaselessLeaderLoop makes this node step down if it leads, but has long held no lease. Responses are then too late
// for the lease, so workers get nothing, yet early enough for Raft.
//
// If all links are that slow, no successor does better, and each election fails enqueues. So every recent one doubles
// the wait.
func (n *Node) leaselessLeaderLoop() {
	const maxDoublings = 3

	r := n.raft.Load()
	var term uint64
	var neededSince time.Duration // since when it has needed a lease, and has run without a pause
	for n.awaitTick() {
		uptime := time.Since(n.startedAt)
		if r.State() != raft.Leader || r.CurrentTerm() != term || len(n.voters()) == 1 || n.pauses.check() {
			term, neededSince = r.CurrentTerm(), uptime
			continue
		}

		limit := 2 * n.silenceLimit << min(n.history.recentUnplanned(), maxDoublings)
		if uptime-max(neededSince, time.Duration(n.leaseHeldUntil.Load())) > limit {
			n.stepAside(term, "the other servers respond too slowly: check its network, or set a longer -cluster-timeout")
		}
	}
}

// stepAside ends this node's leadership in term. With the longest log, it could win the next election, so it leaves
// that one to the others. It still votes.
func (n *Node) stepAside(term uint64, reason string, details ...any) {
	n.Log.With("reason", reason).Warn("this server no longer leads the cluster", details...)

	n.noCandidateUntil.Store(int64(time.Since(n.startedAt) + noCommitFor + 5*n.Timeout))
	n.setLeading(false) // or roleLoop would log another reason
	n.network.transport.inbox.resign(n.ctx, term)
}

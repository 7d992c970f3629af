package cluster

import (
	"net/http"
	"slices"
	"strings"
	"time"

	"qserver/internal/hangup"
)

// A follower that is frozen or partitioned does not close the connections that it forwards, so their unleased jobs
// would stay reserved. The leader closes them when the follower has responded to no heartbeat for aliveTimeout plus
// Options.Timeout. By then a follower that still runs has normally closed its clients' side. The leader also aborts the
// follower's HTTP requests, which would hold their memory and go on waiting for jobs.

// forwarder is a follower that has forwarded clients to this leader.
type forwarder struct {
	lastContact time.Duration // contact.lastAckedSend at the last tick
	silentFor   time.Duration // counted in ticks, so that a pause of the leader is not held against the follower

	hasClients bool // it has forwarded memcached connections since this node began to lead
}

// noteForwarder notes that the follower via has forwarded a client.
func (n *Node) noteForwarder(via string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.forwarders[via] = forwarder{hasClients: true}
}

// trackRequests wraps next, and registers each request that a follower forwards while it is served. That lets the
// leader abort the request if the follower falls silent.
func (n *Node) trackRequests(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		via := r.Header.Get(viaHeader) // the follower's "ADDRESS/START-TIME"
		address, _, wellFormed := strings.Cut(via, "/")
		fromMember := wellFormed && len(n.membersAt(address)) > 0

		if fromMember {
			conn := hangup.Conn(r.Context())
			n.mu.Lock()
			n.forwardedRequests[conn] = via
			n.resetForwarderSilenceLocked(via)
			n.mu.Unlock()

			defer func() {
				n.mu.Lock()
				defer n.mu.Unlock()
				delete(n.forwardedRequests, conn)
			}()
		}

		next.ServeHTTP(w, r)
	})
}

// resetForwarderSilenceLocked notes a sign of life from the follower via. The caller holds n.mu.
func (n *Node) resetForwarderSilenceLocked(via string) {
	follower := n.forwarders[via]
	follower.lastContact = 0
	follower.silentFor = 0
	n.forwarders[via] = follower
}

// forwarderLoop watches the forwarders, which are the followers that forward clients to this node. When one stops
// responding, it has the server close those clients' connections.
func (n *Node) forwarderLoop() {
	for n.awaitTick() {
		members := n.members()
		n.mu.Lock()
		lost := n.dropSilentForwardersLocked(members)
		onFollowerLost := n.server.FollowerLost
		n.mu.Unlock()

		for _, processID := range lost {
			address, _, _ := strings.Cut(processID, "/") // "ADDRESS/START-TIME"
			n.Log.Warn("a follower does not respond: closing the connections that it forwards, "+
				"and releasing their unleased jobs", "follower", address)
			if onFollowerLost != nil {
				onFollowerLost(processID)
			}
		}
	}
}

// dropSilentForwardersLocked gives up on the followers that forward clients to this node but have stopped responding.
// It aborts their HTTP requests. It returns those that also have memcached connections, which the caller must close to
// release their jobs.
//
// It measures silence by counting calls, so it must be called once per tick, with n.mu held.
func (n *Node) dropSilentForwardersLocked(members []Member) (lost []string) {
	for via, follower := range n.forwarders {
		address, _, _ := strings.Cut(via, "/") // via is "ADDRESS/START-TIME"
		follower.tick(n.lastContactLocked(members, address))
		if !n.servingAsLeader.Load() {
			// Forwarded connections close anyway when this node loses the leadership.
			follower.hasClients = false
		}
		n.forwarders[via] = follower

		if follower.silentFor >= aliveTimeout+n.Timeout {
			delete(n.forwarders, via)
			if follower.hasClients {
				lost = append(lost, via)
			}
			n.abortRequestsLocked(via)
		}
	}
	return lost
}

// tick adds one tick to the follower's silence, or resets it if lastContact has changed.
func (f *forwarder) tick(lastContact time.Duration) {
	if lastContact == f.lastContact {
		f.silentFor += tickInterval
		return
	}

	f.lastContact = lastContact
	f.silentFor = 0
}

// lastContactLocked returns the send time of the last Raft request that a member at address has accepted. The caller
// holds n.mu.
func (n *Node) lastContactLocked(members []Member, address string) time.Duration {
	var lastContact time.Duration
	for id, contact := range n.contacts {
		isAtAddress := slices.ContainsFunc(members, func(member Member) bool {
			return member.ID == string(id) && member.Address == address
		})
		if isAtAddress {
			lastContact = max(lastContact, contact.lastAckedSend)
		}
	}
	return lastContact
}

// abortRequestsLocked closes the HTTP requests that the follower via has forwarded. The caller holds n.mu.
func (n *Node) abortRequestsLocked(via string) {
	for conn, forwardedBy := range n.forwardedRequests {
		if forwardedBy == via {
			go conn.Close() // it takes the network's lock
		}
	}
}

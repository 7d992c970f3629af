package cluster

import (
	"cmp"
	"context"
	"net/http"
	"time"

	"github.com/hashicorp/raft"
)

// A node has two periods, which differ only if Options.Timeout is unset:
//
//   - Its timeout is what a leader can rely on. The node helps to elect no other leader for that long after it has
//     accepted a request, or after it has started. Leases and the rate of heartbeats follow from it.
//   - Its silence limit is how long it really waits for a silent leader, and as the leader for silent followers.
//
// Nodes may have different timeouts, so each learns those of the others.

const (
	// defaultTimeout is that of all releases. A node can restart as any of them, so a lease can rely on no more.
	defaultTimeout = 300 * time.Millisecond

	// defaultSilenceLimit outlasts the stalls of a busy host, and TCP's recovery from a short gap in the network. It
	// also applies after a crash, because Raft lets no follower give up sooner than a leader would.
	defaultSilenceLimit = 1200 * time.Millisecond
)

// timeoutOf returns the timeout that another node has reported. Without a report, as from releases before 1.7, it is
// taken to be this node's. It takes n.mu.
func (n *Node) timeoutOf(id raft.ServerID) time.Duration {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.timeoutOfLocked(id)
}

func (n *Node) timeoutOfLocked(id raft.ServerID) time.Duration {
	return cmp.Or(n.peerTimeouts[id], n.Timeout)
}

// shortestTimeout returns the shortest timeout of any member. It takes n.mu.
func (n *Node) shortestTimeout() time.Duration {
	shortest := n.Timeout
	for _, server := range n.servers() {
		shortest = min(shortest, n.timeoutOf(server.ID))
	}
	return shortest
}

// noteTimeout records the timeout that a node has reported, or 0 if it reports none. It takes n.mu.
func (n *Node) noteTimeout(id raft.ServerID, timeout time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.peerTimeouts[id] = timeout
}

// noteTimeouts records the timeouts in the responses of other nodes. That is how a follower learns its leader's.
func (n *Node) noteTimeouts(peers []Peer) {
	for _, peer := range peers {
		if timeout := peer.Info.timeout(); timeout > 0 {
			n.noteTimeout(raft.ServerID(peer.Info.ID), timeout)
		}
	}
}

// learnTimeout records the timeout of the node at address, which has just reported the lineage theirs. It must precede
// the use of each Raft connection, because a restart can change the timeout.
func (n *Node) learnTimeout(id raft.ServerID, address string, theirs lineage) error {
	timeout := theirs.Timeout
	if timeout == 0 { // it runs 1.8 or older
		ctx, cancel := context.WithTimeout(n.ctx, handshakeTimeout)
		defer cancel()

		var info Info
		if err := n.callPeer(ctx, http.MethodGet, address, infoPath, nil, &info); err != nil {
			return err
		}
		timeout = info.timeout()
	}

	n.noteTimeout(id, timeout)
	return nil
}

// timeout returns the reporting node's timeout, or 0 if it has reported none.
func (i *Info) timeout() time.Duration {
	setting := i.Shared.Settings["cluster-timeout"]
	if setting.Default {
		return defaultTimeout
	}

	timeout, _ := time.ParseDuration(setting.Value)
	return timeout
}

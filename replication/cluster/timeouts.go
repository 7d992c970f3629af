package cluster

import (
	"cmp"
	"time"

	"github.com/hashicorp/raft"
)

// A node has two periods, which differ only if Options.Timeout is unset:
//
//   - Its timeout is what a leader can rely on. The node helps to elect no other leader for that long after it has
//     accepted a request, or after it has started. Leases and the rate of heartbeats follow from it.
//   - Its silence limit is how long it really waits for a silent leader, and as the leader for silent followers.
//
// Nodes may have different timeouts, so a leader learns those of its followers.

const (
	// defaultTimeout is also that of 1.9. A node can be rolled back, so a lease can rely on no more.
	defaultTimeout = 300 * time.Millisecond

	// defaultSilenceLimit outlasts the stalls of a busy host, and TCP's recovery from a short gap in the network. It
	// also applies after a crash, because Raft lets no follower give up sooner than a leader would.
	defaultSilenceLimit = 1200 * time.Millisecond
)

// timeoutOf returns the timeout that another node has reported. Without a report, it is taken to be this node's.
// It takes n.mu.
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

// noteTimeout records the timeout in a node's lineage. It must precede the use of each Raft connection, because a
// restart can change the timeout. It takes n.mu.
func (n *Node) noteTimeout(id raft.ServerID, timeout time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.peerTimeouts[id] = timeout
}

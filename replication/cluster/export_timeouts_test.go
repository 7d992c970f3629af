package cluster

import (
	"time"

	"github.com/hashicorp/raft"
)

// ForgetTimeouts makes a leader act like one of 1.8, until it connects to a follower again.
func (n *Node) ForgetTimeouts() {
	n.mu.Lock()
	defer n.mu.Unlock()
	clear(n.peerTimeouts)
}

// TimeoutOfOlder returns what this node learns about another if that one's lineage has no timeout.
func (n *Node) TimeoutOfOlder(other *Node) (time.Duration, error) {
	id := raft.ServerID(other.self.ID)
	err := n.learnTimeout(id, other.Address, lineage{})
	return n.timeoutOf(id), err
}

package cluster

import "github.com/hashicorp/raft"

// PersistMark is what Raft does for a snapshot once it has committed the records up to lsn.
func (n *Node) PersistMark(lsn uint64) error {
	return (&syncPoint{node: n, lsn: lsn}).Persist(&raft.DiscardSnapshotSink{})
}

package cluster

// CompactLog takes a Raft snapshot, as a node does after snapshotEvery bytes of entries.
func (n *Node) CompactLog() error { return n.raft.Load().Snapshot().Error() }

// MakeSnapshotDue has the effect of a start with many entries after the last snapshot.
func (n *Node) MakeSnapshotDue() {
	n.raftLog.mu.Lock()
	defer n.raftLog.mu.Unlock()
	n.raftLog.entriesSinceSnapshot = maxEntries
}

// SnapshotIndex returns the index of the last Raft snapshot, in decimal.
func (n *Node) SnapshotIndex() string { return n.raft.Load().Stats()["last_snapshot_index"] }

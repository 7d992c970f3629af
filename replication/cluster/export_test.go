package cluster

// BetweenChanges calls f while no membership change is in progress.
func (n *Node) BetweenChanges(f func()) {
	n.reconfiguring.Lock()
	defer n.reconfiguring.Unlock()
	f()
}

// RepeatMembership commits a membership entry that changes nothing, and an empty entry after it.
func (n *Node) RepeatMembership() error {
	r, s := n.raft.Load(), n.serverAt(n.Address)
	if err := r.AddVoter(s.ID, s.Address, 0, 0).Error(); err != nil {
		return err
	}
	return r.Barrier(0).Error()
}

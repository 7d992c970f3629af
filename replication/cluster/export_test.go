package cluster

// BetweenChanges calls f while no membership change is in progress.
func (n *Node) BetweenChanges(f func()) {
	n.reconfiguring.Lock()
	defer n.reconfiguring.Unlock()
	f()
}

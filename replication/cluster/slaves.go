package cluster

// movedSlaveLoop makes the store forget the slaves that now read from another member. It sends no request while all of
// this node's slaves are connected.
func (n *Node) movedSlaveLoop() {
	for n.awaitNextProbe() {
		if store := n.attachedStore(); store != nil {
			store.Retention().ForgetMoved(n.slavesOfOthers)
		}
	}
}

// slavesOfOthers returns the sids of the slaves that are connected to the other members that respond.
func (n *Node) slavesOfOthers() (names []string) {
	members, peers := n.queryMembers(n.ctx)
	for i, p := range peers {
		responded := p.Err == nil && p.Info.ID == members[i].ID
		if responded && p.Address != n.Address {
			names = append(names, p.Info.Slaves...)
		}
	}
	return names
}

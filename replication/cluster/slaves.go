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
	for i, peer := range peers {
		responded := peer.Err == nil && peer.Info.ID == members[i].ID
		if responded && peer.Address != n.Address {
			names = append(names, peer.Info.Slaves...)
		}
	}

	return names
}

package cluster

import (
	"context"
	"slices"
)

// Raft dials the addresses in its configuration, and only a leader can change those. A node that starts at a new
// address can still dial the others, so it either finds a leader and reports the address, or is elected and records it
// itself. If too many have moved for an election, the operator founds the cluster again from its most up-to-date node.

const movedNodeDocs = `"Changing addresses" in docs/cluster.md`

// addressChanged reports whether the configuration has another address for this node.
func (n *Node) addressChanged() bool {
	return slices.ContainsFunc(n.members(), func(member Member) bool {
		return member.ID == n.self.ID && member.Address != n.Address
	})
}

// membersAt returns the members with this recorded address. There are two while one replaces the other, or has moved to
// its address.
func (n *Node) membersAt(address string) []Member {
	return slices.DeleteFunc(n.members(), func(member Member) bool { return member.Address != address })
}

// locate returns the current addresses, by ID, of the nodes in Options.Peers that respond.
func (n *Node) locate(ctx context.Context) map[string]string {
	addressByID := make(map[string]string)
	for _, peer := range n.queryAll(ctx, n.Peers) {
		if peer.Err == nil {
			addressByID[peer.Info.ID] = peer.Info.Address
		}
	}

	return addressByID
}

// adviseOnMoved corrects the status of a cluster without a majority if members that seem to be down run at other
// addresses.
func (n *Node) adviseOnMoved(ctx context.Context, status *Status) {
	addressByID := n.locate(ctx)
	for i := range status.Members {
		member := &status.Members[i]
		currentAddress, located := addressByID[member.ID]
		hasMoved := located && currentAddress != member.Address
		if !hasMoved || member.Reachable {
			continue
		}

		member.State = StateUnreachable
		member.Error = "it now runs at " + currentAddress
		member.Advice = ""
		status.Advice = "nodes have changed address. Delete nothing. " +
			"If all nodes are running and still elect no leader, follow " + movedNodeDocs +
			", or qserver cluster recover -help"
	}
}

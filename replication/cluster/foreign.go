package cluster

import (
	"slices"

	"qserver/internal/shell"
)

// A restore or a recovery founds a new cluster at the old addresses. When a node then returns with its old data, each
// side finds that the other belongs to another cluster. Nothing records which is newer, so the side that has a leader
// counts as the live one, and no advice says to delete data.

const adviceStartEmpty = "stop it, move its data away, and start it with an empty data directory"

// inOtherCluster reports whether a node belongs to another cluster than this one.
func (n *Node) inOtherCluster(peer *Peer) bool {
	inAnyCluster := peer.Err == nil && peer.Info.Cluster != ""
	return inAnyCluster && peer.Info.Cluster != n.clusterID()
}

// adviseOnForeign adds advice for the operator to status if nodes of another cluster respond at some members'
// addresses. That happens when a restore has founded a new cluster there, and a node returns with its old data. The
// side that has a leader counts as the live one. peers holds the responses, in the order of status.Members.
func (n *Node) adviseOnForeign(status *Status, peers []Peer) {
	isForeign := func(peer Peer) bool { return n.inOtherCluster(&peer) }
	if !slices.ContainsFunc(peers, isForeign) {
		return
	}

	// A witness is a node of the other cluster that leads it, or knows of its leader.
	witness := slices.IndexFunc(peers, func(peer Peer) bool {
		return isForeign(peer) && (peer.Info.Leader || peer.Info.HasLeader)
	})
	weHaveLeader := status.Leader != ""
	theyHaveLeader := witness >= 0

	var advice string // for the foreign members
	switch {
	case weHaveLeader && theyHaveLeader:
		advice = "two clusters are serving clients. Delete nothing: " +
			"stop the nodes of the one that was replaced, and keep their data until its messages are processed"
	case weHaveLeader:
		advice = adviceStartEmpty + ". Keep that data: it may have messages that this cluster lacks"
	case theyHaveLeader:
		advice = "leave it running"
		n.adviseSelfIsStale(status, &peers[witness])
	default:
		status.Advice = "the nodes belong to different clusters, and none has a leader. " +
			"Delete nothing: start the remaining nodes, and run qserver cluster again"
	}

	for i, peer := range peers {
		if isForeign(peer) {
			status.Members[i].Advice = advice
		}
	}
}

// adviseSelfIsStale notes in status that this node's cluster has been replaced by the one that witness belongs to, and
// tells the operator how to make this node join the new one.
func (n *Node) adviseSelfIsStale(status *Status, witness *Peer) {
	status.Advice = "this node is the stale one: the others serve clients as another cluster, as after a restore. " +
		"Leave them running. If you restored nothing, they may have started empty: " +
		"keep this node's data, which may be the only copy of its messages"

	self := status.member(n.Address)
	if self == nil {
		return
	}
	self.State = StateFaulty
	self.Error = "it has old data: its cluster has been replaced"
	self.Advice = adviceStartEmpty

	// An empty node joins by itself only if the new cluster has a member at its address.
	hasOurAddress := func(member Member) bool { return member.Address == n.Address }
	if !slices.ContainsFunc(witness.Info.Members, hasOurAddress) {
		self.Advice += "; then run qserver cluster add " + shell.Quote(n.Address) + " on " + witness.Address
	}
}

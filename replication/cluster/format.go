package cluster

import (
	"cmp"
	"fmt"
	"slices"

	records "qserver/storage/queue"
)

// upgradeFormat and addPeer take n.formatMu, so that no node is added while a format is activated.

// The leader activates a new record format once every member, with or without a vote, responds that it and its slaves
// accept that format. Nothing is remembered about a member that is down, because it may come back with an older binary.

// upgradeFormat switches the leader's store to the newest record format that all members can read. It does nothing
// while one is unreachable, because that one may return with an older binary.
func (n *Node) upgradeFormat() {
	store := n.attachedStore()
	if store == nil || store.Format() >= min(store.Reads(), records.AutomaticFormat) {
		return
	}

	members, peers := n.queryMembers(n.ctx)
	commonFormat := records.AutomaticFormat
	for i, peer := range peers {
		if peer.Err != nil || peer.Info.ID != members[i].ID {
			return // this member's format is unknown
		}
		commonFormat = min(commonFormat, peer.Info.Reads)
	}

	// No member can be added while this lock is held.
	n.formatMu.Lock()
	defer n.formatMu.Unlock()
	if !slices.Equal(members, n.members()) {
		return // the membership has changed during the query
	}

	if err := store.UpgradeFormatTo(commonFormat); err != nil {
		n.Log.Warn("cannot upgrade the data format", "error", err)
	}
}

// formatLoop calls upgradeFormat at every tick while this node leads.
func (n *Node) formatLoop() {
	for n.awaitTick() {
		if n.servingAsLeader.Load() {
			n.upgradeFormat()
		}
	}
}

// formatUpgradeBlockers lists the members that prevent an upgrade to the newest record format, each as "ADDRESS
// (REASON)". peers[i] is the response of members[i].
func formatUpgradeBlockers(members []Member, peers []Peer) (blockers []string) {
	for i, peer := range peers {
		maxReadableFormat := peer.Info.Reads
		reason := peer.Info.FormatHeldBy // the member's own explanation, if it has one
		switch {
		case peer.Err != nil || peer.Info.ID != members[i].ID:
			reason = "unreachable"
		case maxReadableFormat >= records.AutomaticFormat:
			continue
		case reason == "":
			reason = "older version"
		}

		blockers = append(blockers, fmt.Sprintf("%s (%s)", peer.Address, reason))
	}
	return blockers
}

// format returns the record format that the cluster uses. While the store is being reopened, it asks the previous
// store.
func (n *Node) format() int {
	n.mu.Lock()
	store := n.server.Store
	n.mu.Unlock()

	if store == nil {
		return records.RecordFormat
	}
	return store.Format()
}

// checkAcceptsFormat returns an error if the node at address does not accept the cluster's record format. reads is the
// newest format that it accepts, and heldBy its explanation for that limit, if any.
func (n *Node) checkAcceptsFormat(address string, reads int, heldBy string) error {
	activeFormat := n.format()
	newestAccepted := max(reads, records.RecordFormat) // versions that predate format 3 report 0
	if newestAccepted >= activeFormat {
		return nil
	}

	reason := cmp.Or(heldBy, "older version: upgrade it")
	return fmt.Errorf("the cluster uses data format %d, which %s does not accept (%s)", activeFormat, address, reason)
}

// checkPeerReadsFormat returns an error if peer reports that it cannot read the cluster's record format.
func (n *Node) checkPeerReadsFormat(peer *Peer) error {
	return n.checkAcceptsFormat(peer.Address, peer.Info.Reads, peer.Info.FormatHeldBy)
}

// addPeer adds peer to the cluster without a vote, or updates its address. It fails if peer cannot read the cluster's
// record format.
func (n *Node) addPeer(peer *Peer) error {
	n.formatMu.Lock()
	defer n.formatMu.Unlock()

	if err := n.checkPeerReadsFormat(peer); err != nil {
		return err
	}
	return n.addServer(Member{ID: peer.Info.ID, Address: peer.Address})
}

package cluster

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"qserver/storage"
	records "qserver/storage/queue"
)

// upgradeFormatOf and addPeer take n.formatMu, so that no node is added while a format is activated.

// The leader activates a new record format once every member, with or without a vote, responds that it and its slaves
// accept that format. Nothing is remembered about a member that is down, because it may come back with an older binary.

// upgradeFormatOf activates a format that members have accepted. It does nothing if the membership has changed since.
func (n *Node) upgradeFormatOf(members []Member, store *storage.Store, format int) error {
	n.formatMu.Lock()
	defer n.formatMu.Unlock()

	if !slices.Equal(members, n.members()) {
		return nil
	}
	return store.UpgradeFormatTo(format)
}

// activationTimeout is how long a request that needs a new format waits for the members' responses. It exceeds
// queryTimeout, because a late response makes the request fail.
const activationTimeout = 3 * time.Second

// formatActivation is an attempt to activate a format, which concurrent requests share.
type formatActivation struct {
	format   int
	done     chan struct{} // closed once the result is set
	blockers string
	err      error
}

// ActivateFormat implements storage.Consensus. It holds no lock while it waits for the members.
func (n *Node) ActivateFormat(format int) (blockers string, err error) {
	own := &formatActivation{format: format, done: make(chan struct{})}
	for !n.activation.CompareAndSwap(nil, own) {
		if running := n.activation.Load(); running != nil {
			<-running.done
			if running.format == format {
				return running.blockers, running.err
			}
		}
	}

	own.blockers, own.err = n.activateIfAccepted(format)
	n.activation.Store(nil)
	close(own.done)
	return own.blockers, own.err
}

// activateIfAccepted queries the members, and either activates format or returns those that hold it back.
func (n *Node) activateIfAccepted(format int) (blockers string, err error) {
	members := n.members()
	peers := n.queryWithin(n.ctx, activationTimeout, addressesOf(members), n.Address)

	// A leader that is cut off must send its clients to the next one, and not blame the other members.
	store := n.attachedStore()
	if store == nil || n.AwaitConfirmed() != nil {
		return "", &storage.ReadOnlyError{}
	}

	if blockers := formatBlockers(format, members, peers); blockers != "" {
		return blockers, nil
	}
	return "", n.upgradeFormatOf(members, store, format)
}

// formatBlockers lists the members that prevent an upgrade to format, each as "ADDRESS (REASON)". peers[i] is the
// response of members[i].
func formatBlockers(format int, members []Member, peers []Peer) string {
	var blockers []string
	for i, peer := range peers {
		maxReadableFormat := peer.Info.Reads
		reason := peer.Info.FormatHeldBy // the member's own explanation, if it has one
		switch {
		case peer.Err != nil || peer.Info.ID != members[i].ID:
			reason = "unreachable"
		case maxReadableFormat >= format:
			continue
		case reason == "":
			reason = "older version"
		}

		blockers = append(blockers, fmt.Sprintf("%s (%s)", peer.Address, reason))
	}
	return strings.Join(blockers, ", ")
}

// format returns the record format that the cluster uses. While the store is being reopened, it asks the previous
// store.
func (n *Node) format() int {
	n.mu.Lock()
	store := n.server.Store
	n.mu.Unlock()

	if store == nil {
		return records.BaseFormat
	}
	return store.Format()
}

// checkAcceptsFormat returns an error if the node at address does not accept the cluster's record format. reads is the
// newest format that it accepts, and heldBy its explanation for that limit, if any.
func (n *Node) checkAcceptsFormat(address string, reads int, heldBy string) error {
	activeFormat := n.format()
	// A node that is starting reports 0, and release 1.9 reads BaseFormat despite a lower -max-format.
	newestAccepted := max(reads, records.BaseFormat)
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

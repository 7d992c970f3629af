package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"qserver/internal/shell"
	"qserver/replication/release"
)

// Membership changes take n.membershipMu, and additions n.formatMu before it, so their callers must hold neither. The
// methods members and servers are also called under those locks.

// Member is a node in the cluster's Raft configuration.
type Member struct {
	ID      string `json:"id"`
	Address string `json:"address"`
	Voter   bool   `json:"voter"` // it counts toward majorities; a new member does once it has caught up
}

// clusterID returns the cluster's ID, or "" if this node belongs to none yet.
func (n *Node) clusterID() string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.self.Cluster
}

// servers returns a copy of the servers in Raft's configuration, which the caller may modify. It is nil before Raft
// starts.
func (n *Node) servers() []raft.Server {
	r := n.raft.Load()
	if r == nil {
		return nil
	}

	configuration := r.GetConfiguration().Configuration()
	return slices.Clone(configuration.Servers)
}

// voters returns the members that count toward majorities.
func (n *Node) voters() []raft.Server {
	return slices.DeleteFunc(n.servers(), func(server raft.Server) bool { return server.Suffrage != raft.Voter })
}

// members returns all nodes in Raft's configuration, including this one and those without a vote.
func (n *Node) members() (list []Member) {
	for _, server := range n.servers() {
		list = append(list, Member{
			ID:      string(server.ID),
			Address: hostPort(server.Address),
			Voter:   server.Suffrage == raft.Voter,
		})
	}
	return list
}

// admit records a member's new address, or lets an empty node replace the member whose address it has. It fails if
// neither the given ID nor the given address belongs to a member, and returns ErrNotLeader unless this node leads.
func (n *Node) admit(member Member) error {
	if !n.servingAsLeader.Load() {
		return ErrNotLeader
	}

	members := n.members()
	byID := slices.IndexFunc(members, func(old Member) bool { return old.ID == member.ID })

	var err error
	switch {
	case byID < 0: // the ID is new
		err = n.admitReplacement(member, members)
	case members[byID].Address != member.Address:
		err = n.admitMoved(member, members[byID])
	}
	if err != nil {
		return err
	}

	// A replacement was added beside the old member with the same address, which can go now.
	n.tryRemoveReplaced()
	return nil
}

// tryRemoveReplaced only logs a failure, because maintainMembers tries again.
func (n *Node) tryRemoveReplaced() {
	if err := n.removeReplaced(); err != nil {
		n.Log.Warn("a replaced member was not removed; retrying", "error", err)
	}
}

// admitReplacement adds member, whose ID is new, provided that it has the address of one of the members.
func (n *Node) admitReplacement(member Member, members []Member) error {
	if !slices.Contains(addressesOf(members), member.Address) {
		return fmt.Errorf("%s is not a member's address: add it with qserver cluster add %s",
			member.Address, shell.Quote(member.Address))
	}

	if err := n.verifyAndAdd(member); err != nil {
		return err
	}

	n.Log.Warn("a member has lost its data or was replaced: it will get a snapshot", "address", member.Address)
	return nil
}

// admitMoved records a member's new address. old is its present entry in the configuration.
func (n *Node) admitMoved(member, old Member) error {
	// If the member still runs at its old address, the node at the new one is a copy of it.
	if err := n.requireVacated(old, member.Address); err != nil {
		return err
	}

	if err := n.verifyAndAdd(member); err != nil {
		return err
	}

	n.Log.Info("a member's address has changed", "address", member.Address)
	return nil
}

// verifyAndAdd adds member to the configuration, provided that its address really leads to the node with its ID.
func (n *Node) verifyAndAdd(member Member) error {
	peer := n.queryOne(n.ctx, member.Address)
	if errors.Is(peer.Err, release.ErrTooOld) {
		return peer.Err
	}
	if peer.Err != nil || peer.Info.ID != member.ID {
		return fmt.Errorf("%s is unreachable or belongs to another server: "+
			"-cluster-listen must be this server's own address", member.Address)
	}

	return n.addPeer(&peer)
}

// Add adds the node at address, which must be running and empty, to the cluster. The node receives a snapshot, and
// becomes a voter once it has caught up. Add returns ErrNotLeader unless this node leads.
func (n *Node) Add(ctx context.Context, address string) error {
	if !n.servingAsLeader.Load() {
		return ErrNotLeader
	}

	peer := n.queryOne(ctx, address)
	switch {
	case errors.Is(peer.Err, release.ErrTooOld):
		return peer.Err
	case peer.Err != nil:
		return fmt.Errorf("start the new server first, with the same -cluster list plus its own address: %w", peer.Err)
	case peer.Info.Address != address:
		return fmt.Errorf("the server at %s identifies itself as %s", address, peer.Info.Address)
	case peer.Info.Cluster == n.clusterID(): // an earlier attempt may have been lost with its leader
		if slices.ContainsFunc(n.members(), func(member Member) bool { return member.ID == peer.Info.ID }) {
			return fmt.Errorf("%s is already a member", address)
		}
	case peer.Info.Cluster != "":
		return fmt.Errorf("%s belongs to another cluster", address)
	case peer.Info.hasMessages():
		return fmt.Errorf("%s has messages of its own: %s", address, adviceStartEmpty)
	case !peer.Info.Empty:
		return fmt.Errorf("%s is still opening its data: try again", address)
	}

	return n.addPeer(&peer)
}

// Remove takes a member out of the cluster. The leader can't remove itself, and a working majority must remain. After
// an error that wraps storage.ErrUnknownOutcome the change may still take effect; the same holds for Add and
// TransferLeadership.
func (n *Node) Remove(address string) error {
	if !n.servingAsLeader.Load() {
		return ErrNotLeader
	}

	toRemove := n.membersAt(address)
	if len(toRemove) > 1 {
		// A replaced node has left its old ID at this address. Spare the member that responds there now.
		running := n.queryOne(n.ctx, address)
		toRemove = slices.DeleteFunc(toRemove, func(member Member) bool { return member.ID == running.Info.ID })
	}

	switch {
	case len(toRemove) == 0:
		return fmt.Errorf("%s is not a member", address)
	case toRemove[0].ID == n.self.ID:
		return fmt.Errorf("%s is the leader: transfer leadership first (qserver cluster lead ADDRESS)", address)
	}

	return n.removeServer(raft.ServerID(toRemove[0].ID))
}

// memberLoop does the periodic upkeep of the membership. The leader gives new members their votes and removes replaced
// ones. Any other node stops if it has been removed.
func (n *Node) memberLoop() {
	if n.addressChanged() {
		n.Log.Warn("this server's address has changed", "advice", "if no leader is elected, see "+movedNodeDocs)
	}

	lastLeader := leaderSighting{at: time.Now()}
	for n.awaitTick() {
		lastLeader = n.disconnectStrandedClients(lastLeader)

		if n.servingAsLeader.Load() {
			n.maintainMembers()
			continue
		}

		// The leader sends nothing to a removed node, which therefore has to ask once it hears of no leader.
		leaderSilent := time.Since(lastLeader.at) > 2*time.Second
		if leaderSilent && n.checkRemoved() {
			n.requestStop(ErrRemoved)
			return
		}
	}
}

// leaderSighting is the last leader that a node has known, and when it last did.
type leaderSighting struct {
	address string
	at      time.Time
}

// disconnectStrandedClients disconnects the clients that are forwarded to a former leader, or all of them after
// Options.Wait without a leader. It returns the sighting for the next call.
func (n *Node) disconnectStrandedClients(last leaderSighting) leaderSighting {
	leader := n.leaderAddress()
	if leader == "" {
		if time.Since(last.at) > n.Wait {
			n.closeForwardedExcept("") // all of them
		}
		return last
	}

	// When the leader changes, electionLoop closes the old connections after a grace period. So act only on a leader
	// that is seen for the second time, to catch connections that were opened during the election.
	if leader == last.address {
		n.closeForwardedExcept(leader)
	}
	return leaderSighting{address: leader, at: time.Now()}
}

// maintainMembers records the leader's own new address, removes replaced members, and makes new ones voters once they
// have caught up.
func (n *Node) maintainMembers() {
	if n.addressChanged() { // followers forward their clients to the recorded address
		if err := n.admit(Member{ID: n.self.ID, Address: n.Address}); err != nil {
			n.Log.Warn("cannot record this server's new address; retrying", "error", err)
		}
	}

	n.tryRemoveReplaced()
	n.promoteMembers()
}

// checkRemoved reports whether a confirmed leader no longer lists this node as a member. It returns false if no leader
// responds. A node that may never have been added does not count as removed, and requests admission again.
func (n *Node) checkRemoved() bool {
	addresses := append(addressesOf(n.members()), n.Peers...)
	slices.Sort(addresses)
	addresses = slices.Compact(addresses)

	for _, peer := range n.queryAll(n.ctx, addresses) {
		isOurLeader := peer.Err == nil && peer.Info.Leader && peer.Info.Cluster == n.clusterID()
		if !isOurLeader {
			continue
		}

		listed := slices.ContainsFunc(peer.Info.Members, func(member Member) bool { return member.ID == n.self.ID })
		if !listed && n.admissionInDoubt() {
			// The change that added this node was lost with its leader. Like any new node, it replaces a member or
			// waits for Add.
			_ = n.requestAdmission(peer.Address)
			return false
		}
		return !listed
	}

	return false
}

// admissionInDoubt reports whether the change that added this node may not have been committed: the node has not
// received it, or is still without a vote and its leader has not called all its entries committed. A restart forgets the
// commit index, so only a node that has had a leader since can tell.
func (n *Node) admissionInDoubt() bool {
	members, r := n.members(), n.raft.Load()
	isNew := func(member Member) bool { return member.ID == n.self.ID && !member.Voter }
	hasUncommitted := !r.LastContact().IsZero() && r.CommitIndex() < r.LastIndex()
	return len(members) == 0 || slices.ContainsFunc(members, isNew) && hasUncommitted
}

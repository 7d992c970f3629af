package cluster

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"qserver/internal/shell"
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
	return slices.Clone(r.GetConfiguration().Configuration().Servers)
}

// voters are the members that count for majorities.
func (n *Node) voters() []raft.Server {
	return slices.DeleteFunc(n.servers(), func(s raft.Server) bool { return s.Suffrage != raft.Voter })
}

func (n *Node) members() (list []Member) {
	for _, s := range n.servers() {
		list = append(list, Member{string(s.ID), hostPort(s.Address), s.Suffrage == raft.Voter})
	}
	return list
}

// admit records a member's new address, or lets an empty node replace the member whose address it has. It fails if
// neither m's ID nor its address belongs to a member, and returns ErrNotLeader unless this node leads.
func (n *Node) admit(m Member) error {
	if !n.servingAsLeader.Load() {
		return ErrNotLeader
	}

	members := n.members()
	byID := slices.IndexFunc(members, func(old Member) bool { return old.ID == m.ID })

	var err error
	switch {
	case byID < 0:
		err = n.admitReplacement(m, members)
	case members[byID].Address != m.Address:
		err = n.admitMoved(m, members[byID])
	}
	if err != nil {
		return err
	}

	// A replacement was added beside the old member with the same address, which can go now.
	return n.removeReplaced()
}

// admitReplacement adds m, whose ID is new, provided that it has the address of one of the members.
func (n *Node) admitReplacement(m Member, members []Member) error {
	if !slices.Contains(addressesOf(members), m.Address) {
		return fmt.Errorf("%s is not a member's address: add it with qserver cluster add %s", m.Address, shell.Quote(m.Address))
	}
	if err := n.verifyAndAdd(m); err != nil {
		return err
	}
	n.Log.Warn("a member has lost its data or was replaced: it will get a snapshot", "address", m.Address)
	return nil
}

// admitMoved records that the member old now has m's address.
func (n *Node) admitMoved(m, old Member) error {
	// If the member still runs at its old address, m is a copy of it.
	if err := n.requireVacated(old, m.Address); err != nil {
		return err
	}
	if err := n.verifyAndAdd(m); err != nil {
		return err
	}
	n.Log.Info("a member's address has changed", "address", m.Address)
	return nil
}

// verifyAndAdd adds m to the configuration, provided that its address really leads to the node with its ID.
func (n *Node) verifyAndAdd(m Member) error {
	p := n.queryOne(n.ctx, m.Address)
	if p.Err != nil || p.Info.ID != m.ID {
		return fmt.Errorf("%s is unreachable or belongs to another server: -cluster-listen must be this server's own address", m.Address)
	}
	return n.addPeer(&p)
}

// Add adds the node at address, which must be running and empty, to the cluster. The node receives a snapshot, and
// becomes a voter once it has caught up. Add returns ErrNotLeader unless this node leads.
func (n *Node) Add(ctx context.Context, address string) error {
	if !n.servingAsLeader.Load() {
		return ErrNotLeader
	}

	p := n.queryOne(ctx, address)
	switch {
	case p.Err != nil:
		return fmt.Errorf("start the new server first, with the same -cluster list plus its own address: %w", p.Err)
	case p.Info.Address != address:
		return fmt.Errorf("the server at %s identifies itself as %s", address, p.Info.Address)
	case p.Info.Cluster == n.clusterID(): // an earlier attempt may have been lost with its leader
		if slices.ContainsFunc(n.members(), func(m Member) bool { return m.ID == p.Info.ID }) {
			return fmt.Errorf("%s is already a member", address)
		}
	case p.Info.Cluster != "":
		return fmt.Errorf("%s belongs to another cluster", address)
	case !p.Info.Empty:
		return fmt.Errorf("%s has messages of its own: %s", address, adviceStartEmpty)
	}

	return n.addPeer(&p)
}

// Remove takes a member out of the cluster. The leader can't remove itself, and a working majority must remain. After
// an error that wraps storage.ErrUnknownOutcome the change may still take effect; the same holds for Add and HandOver.
func (n *Node) Remove(address string) error {
	if !n.servingAsLeader.Load() {
		return ErrNotLeader
	}

	toRemove := n.membersAt(address)
	if len(toRemove) > 1 {
		// A replaced node has left its old ID at this address. Spare the member that responds there now.
		running := n.queryOne(n.ctx, address)
		toRemove = slices.DeleteFunc(toRemove, func(m Member) bool { return m.ID == running.Info.ID })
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
	if err := n.removeReplaced(); err != nil {
		n.Log.Warn("a replaced member was not removed; retrying", "error", err)
	}
	n.promoteMembers()
}

// checkRemoved reports whether a confirmed leader no longer lists this node as a member. It returns false if no leader
// responds. A node that has never received the membership does not count as removed, and requests admission again.
func (n *Node) checkRemoved() bool {
	addresses := append(addressesOf(n.members()), n.Peers...)
	slices.Sort(addresses)

	for _, p := range n.queryAll(n.ctx, slices.Compact(addresses)) {
		isOurLeader := p.Err == nil && p.Info.Leader && p.Info.Cluster == n.clusterID()
		if !isOurLeader {
			continue
		}

		listed := slices.ContainsFunc(p.Info.Members, func(m Member) bool { return m.ID == n.self.ID })
		if !listed && len(n.members()) == 0 {
			// The change that added this node was lost with its leader. Like any new node, it replaces a member or
			// waits for Add.
			_ = n.requestAdmission(p.Address)
			return false
		}
		return !listed
	}
	return false
}

package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"qserver/storage"
)

// n.membershipMu serializes membership changes. probeMajority runs under it; callers of the other methods must not
// hold it.

// Raft uses a new configuration as soon as it is in the leader's log, before it is committed. If no majority of the new
// voters works, the leader steps down and nobody can be elected to undo the change. So every membership change goes
// through reconfigure, which checks that first.

const (
	changeTimeout        = 5 * time.Second // for raft to accept a change, and again to commit it
	majorityProbeTimeout = 2 * time.Second // for voters to store an entry, in addition to Options.Timeout
)

// addServer adds a node without a vote, or changes the address of a member.
func (n *Node) addServer(member Member) error {
	const promoted, removed = "", "" // the voters stay the same
	return n.reconfigure(promoted, removed, func(r *raft.Raft) raft.Future {
		address := peerAddress(member.ID, member.Address)
		return r.AddNonvoter(raft.ServerID(member.ID), address, 0, changeTimeout)
	})
}

// promoteServer makes a member a voter, and waits for that change to commit.
func (n *Node) promoteServer(server raft.Server) error {
	const noneRemoved = ""
	return n.reconfigure(server.ID, noneRemoved, func(r *raft.Raft) raft.Future {
		return r.AddVoter(server.ID, server.Address, 0, changeTimeout)
	})
}

// removeServer takes a member out of the cluster, and waits for that change to commit.
func (n *Node) removeServer(id raft.ServerID) error {
	const nonePromoted = ""
	return n.reconfigure(nonePromoted, id, func(r *raft.Raft) raft.Future {
		return r.RemoveServer(id, 0, changeTimeout)
	})
}

// reconfigure checks that a majority of the future voters works, calls submit, and waits for the change to commit.
// promoted is the member that becomes a voter, and removed the one that leaves; either may be "". After an error
// nothing has changed, unless the error wraps storage.ErrUnknownOutcome. It takes n.membershipMu.
func (n *Node) reconfigure(promoted, removed raft.ServerID, submit func(*raft.Raft) raft.Future) error {
	n.membershipMu.Lock() // two changes that are each safe may be unsafe together
	defer n.membershipMu.Unlock()

	// Work out who will vote after the change.
	voters := slices.DeleteFunc(n.servers(), func(server raft.Server) bool {
		staysNonvoter := server.Suffrage != raft.Voter && server.ID != promoted
		return server.ID == removed || staysNonvoter
	})

	isPromoted := func(server raft.Server) bool { return server.ID == promoted }
	if promoted != "" && !slices.ContainsFunc(voters, isPromoted) {
		return errors.New("the node has been removed") // AddVoter would add it again
	}
	if err := n.probeMajority(voters); err != nil {
		return err
	}

	future := submit(n.raft.Load())
	ctx, cancel := context.WithTimeoutCause(n.ctx, changeTimeout, errors.New("the change was not committed in time"))
	defer cancel()

	err := awaitFuture(ctx, future)
	return classifyChangeError(err)
}

// probeMajority checks, before a membership change, that a majority of the future voters works. It appends an empty
// entry and waits until they have stored it. Heartbeats would not prove enough: a node whose disk is full or hangs
// responds to them.
func (n *Node) probeMajority(voters []raft.Server) error {
	r := n.raft.Load()
	term := r.CurrentTerm()
	indexBefore := r.LastIndex()
	deadline := time.Now().Add(majorityProbeTimeout + n.Timeout)

	// The barrier is the empty entry. Its future tells only about the current voters, so the loop below watches for the
	// given ones to get past indexBefore.
	r.Barrier(majorityProbeTimeout)

	for n.sleep(5 * time.Millisecond) {
		if r.State() != raft.Leader || r.CurrentTerm() != term {
			break
		}

		missing := n.votersNotPast(voters, indexBefore)
		working := len(voters) - len(missing)
		if working > len(voters)/2 {
			return nil
		}

		if time.Now().After(deadline) {
			return fmt.Errorf("refused: only %d of %d voters would be working, which is not a majority; "+
				"first repair or remove the nodes that are unreachable or behind: %s",
				working, len(voters), strings.Join(missing, ", "))
		}
	}

	return ErrNotLeader
}

// votersNotPast returns the addresses of the voters, other than this node, that have confirmed no entry after index.
func (n *Node) votersNotPast(voters []raft.Server, index uint64) []string {
	var missing []string
	for _, server := range voters {
		isSelf := string(server.ID) == n.self.ID
		if !isSelf && n.contactWith(server.ID).matchIndex <= index {
			missing = append(missing, hostPort(server.Address))
		}
	}

	return missing
}

// classifyChangeError wraps the error of a membership change or leadership transfer in storage.ErrUnknownOutcome if
// the change may still take effect, as after raft.ErrLeadershipLost. Only a few errors show that Raft has not acted.
func classifyChangeError(err error) error {
	switch {
	case err == nil, errors.Is(err, raft.ErrEnqueueTimeout), errors.Is(err, raft.ErrLeadershipTransferInProgress):
		return err
	case errors.Is(err, raft.ErrNotLeader):
		return ErrNotLeader
	}
	return fmt.Errorf("%w: %w; qserver cluster shows whether the change took effect", storage.ErrUnknownOutcome, err)
}

// maxNewVoterLagEntries is how many entries a new member may lack when it gets its vote.
const maxNewVoterLagEntries = 100

// promoteMembers gives a vote to new members that are reachable and have caught up.
func (n *Node) promoteMembers() {
	for _, server := range n.servers() {
		if server.Suffrage == raft.Voter {
			continue
		}

		// A replacement gets its vote only after the old member at its address has been removed.
		sharesAddress := len(n.membersAt(hostPort(server.Address))) != 1
		if sharesAddress || !n.keepsUp(server.ID, maxNewVoterLagEntries) {
			continue
		}

		if err := n.promoteServer(server); err != nil {
			continue // the next call tries again
		}
		n.Log.Info("a new member has caught up and is now a voter", "address", hostPort(server.Address))
	}
}

// removeReplaced removes each member that a new node has replaced, once that node responds at the same address.
//
// Replacing a node takes three steps: add the new node without a vote, remove the old one, and give the new one its
// vote. The leader may be lost between them, so this second step works from the member list alone.
func (n *Node) removeReplaced() error {
	members := n.members()
	for _, old := range members {
		for _, member := range members {
			// A replacement has no vote yet. A voter at the same address has merely moved there.
			replacesOld := !member.Voter && member.Address == old.Address && member.ID != old.ID
			if !replacesOld || old.ID == n.self.ID {
				continue
			}

			peer := n.queryOne(n.ctx, member.Address)
			replacementResponds := peer.Err == nil && peer.Info.ID == member.ID
			if !replacementResponds {
				continue
			}

			if err := n.removeServer(raft.ServerID(old.ID)); err != nil {
				return err
			}
		}
	}

	return nil
}

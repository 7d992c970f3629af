package cluster

import (
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"qserver/storage"
)

// The leader delivers and acks only while it holds a lease. Raft has one of its own, but checks it only at intervals.
//
// No two nodes hold a lease at once, whatever their timeouts:
//
//  1. A follower that accepts a request neither votes for another node nor stands itself until its timeout has passed.
//     Raft refuses both while it has a leader, and forgets that leader only after the silence limit, which is at least
//     the timeout. If the follower restarts, it waits for its timeout again (see checkTarget).
//  2. So if a follower has accepted a request that was sent at T, the leader counts on it until T plus three quarters
//     of that follower's timeout, or of its own if that is shorter. The last quarter allows for clock drift. The
//     leader has learned the follower's timeout before it connected (see noteTimeout).
//  3. The lease lasts while the leader can count on a majority, which includes itself. Any other leader needs the vote
//     of a node in that majority, and so is elected after the lease has expired.
//  4. In a leadership transfer, nodes vote at once. But the leader gives up its lease first (see Confirmed).
//
// With default settings, the lease is thus 225 ms, and a longer silence limit only adds to the margin.
//
// One case remains. A node that has just restarted knows only its present timeout, which may be shorter than the one
// that a lease relies on. A leader that is partitioned at that moment can serve until its lease expires, and so repeat
// jobs. It can commit nothing.

// contact is what the leader knows of a follower.
type contact struct {
	lastAckedSend time.Duration // send time of the last request that it has accepted, since Node.startedAt
	reliableUntil time.Duration // until when that keeps it from electing another leader, since Node.startedAt
	matchIndex    uint64        // the last entry that it is known to have
	term          uint64        // of that request: in a later term the log may have other entries

	advancedAt        time.Duration // when matchIndex last rose or bytes of a snapshot last moved to it, since Node.startedAt; 0: not in this term
	appendTime        time.Duration // how long the request took with which matchIndex last rose
	receivingSnapshot bool          // a snapshot for it is being written, sent or verified
	progress          sendProgress

	snapshotFailure string // why this node cannot create the snapshot that it needs
}

// contactWith returns what the leader has learned about a follower in the current term.
func (n *Node) contactWith(id raft.ServerID) contact {
	n.mu.Lock()
	defer n.mu.Unlock()

	follower := n.contacts[id]
	if follower.term != n.raft.Load().CurrentTerm() {
		return contact{}
	}
	return follower
}

// keepsUp reports whether a follower responds, and lacks at most maxLag entries of the Raft log.
func (n *Node) keepsUp(id raft.ServerID, maxLag uint64) bool {
	follower := n.contactWith(id)

	silentFor := time.Since(n.startedAt) - follower.lastAckedSend
	if silentFor > n.Timeout {
		return false
	}
	if follower.matchIndex == 0 {
		return false // it has confirmed no entry in this term
	}

	return follower.matchIndex+maxLag >= n.raft.Load().LastIndex()
}

// updateContact changes what is known of a follower in a term, unless a later term has begun. It calls update with n.mu
// held.
func (n *Node) updateContact(id raft.ServerID, term uint64, update func(*contact)) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.updateContactLocked(id, term, update)
}

// updateContactLocked calls update on what the leader knows of a follower in term, and saves the result. The caller
// holds n.mu.
func (n *Node) updateContactLocked(id raft.ServerID, term uint64, update func(*contact)) {
	follower := n.contacts[id]
	if term < follower.term {
		return // the update is outdated
	}
	if term > follower.term {
		follower = contact{term: term} // forget what was known in earlier terms
	}

	update(&follower)
	n.contacts[id] = follower
}

// noteSnapshotProgress notes that a snapshot for a follower has advanced.
func (n *Node) noteSnapshotProgress(id raft.ServerID, term uint64) {
	n.updateContact(id, term, func(follower *contact) {
		follower.receivingSnapshot = true
		follower.advancedAt = time.Since(n.startedAt)
	})
}

// noteSnapshotEnd notes that a snapshot for a follower has been sent, or has failed.
func (n *Node) noteSnapshotEnd(id raft.ServerID, term uint64) {
	n.updateContact(id, term, func(follower *contact) { follower.receivingSnapshot = false })
}

// noteContact records that a follower has accepted a request, and has the log up to index. sentAt is when the request
// was sent, counted from Node.startedAt. It then recomputes the leader's lease. It takes n.mu.
func (n *Node) noteContact(id raft.ServerID, term uint64, sentAt time.Duration, index uint64) {
	voters := n.voters()

	n.mu.Lock()
	defer n.mu.Unlock()

	n.updateContactLocked(id, term, func(follower *contact) {
		if sentAt >= follower.lastAckedSend {
			follower.lastAckedSend = sentAt
			follower.reliableUntil = sentAt + min(n.Timeout, n.timeoutOfLocked(id))*3/4
		}
		if index > follower.matchIndex {
			follower.matchIndex = index
			follower.snapshotFailure = ""
			follower.advancedAt = time.Since(n.startedAt)
			follower.appendTime = follower.advancedAt - sentAt
		}
	})

	n.renewLeaseLocked(voters)
}

// renewLeaseLocked extends the leader's lease, during which no other node can be elected. It counts from the last
// contact with a majority of voters. All times are relative to n.startedAt. The caller holds n.mu.
func (n *Node) renewLeaseLocked(voters []raft.Server) {
	var expiries []time.Duration
	for _, voter := range voters {
		if string(voter.ID) != n.self.ID {
			expiries = append(expiries, n.contacts[voter.ID].reliableUntil)
		}
	}
	slices.Sort(expiries)

	followersNeeded := len(voters) / 2 // with this server they are a majority
	if followersNeeded > 0 && followersNeeded <= len(expiries) {
		expiry := expiries[len(expiries)-followersNeeded]
		n.leaseExpiry.Store(int64(expiry))
		if expiry > time.Since(n.startedAt) {
			n.leaseHeldUntil.Store(int64(expiry))
		}
	}
}

// Confirmed implements storage.Consensus. It reports whether this node leads, and either holds the lease or is the only
// voter. During a leadership transfer it becomes false once the commands in flight have their replies.
func (n *Node) Confirmed() bool {
	if !n.mayReply() || !n.isElected() { // a node that has stepped down may vote, even during its lease
		return false
	}

	uptime := time.Since(n.startedAt) // leaseExpiry counts from the node's start too
	holdsLease := int64(uptime) < n.leaseExpiry.Load()
	return holdsLease || len(n.voters()) == 1
}

// AwaitConfirmed implements storage.Consensus. It waits until the followers' responses renew the lease, if that has
// expired. It returns storage.ErrDeposed if this node no longer leads.
func (n *Node) AwaitConfirmed() error {
	for !n.Confirmed() {
		if !n.mayReply() || n.raft.Load().State() != raft.Leader {
			return storage.ErrDeposed
		}
		time.Sleep(2 * time.Millisecond)
	}

	return nil
}

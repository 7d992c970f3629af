package cluster

import (
	"fmt"
	"time"

	"github.com/hashicorp/raft"
)

// stalledAfter is how long a follower that is behind may go without any progress.
const stalledAfter = 15 * time.Second

// lag is the leader's report on a follower that does not keep up.
type lag struct {
	Behind time.Duration `json:"behind_ns"` // since it last kept up
	Idle   time.Duration `json:"idle_ns"`   // since its last progress
	Due    uint64        `json:"due_lsn"`   // what it should have applied by now; 0: it still has time

	ReceivingSnapshot bool `json:"copying,omitempty"` // it is receiving a snapshot

	SnapshotFailure string `json:"snapshot_failure,omitempty"` // why the leader cannot create one for it
}

// followerProgress tracks a follower's progress toward a target, which is an earlier position of the leader. Its times
// are relative to Node.startedAt. Only lagLoop's goroutine uses it.
type followerProgress struct {
	targetLSN, targetIndex uint64
	targetSetAt            time.Duration

	lsn, index   uint64        // of the follower's store and Raft log, when last seen
	noSnapshotAt time.Duration // when it was last seen without a snapshot under way
	keptUpAt     time.Duration // when it last reached a target in time
	advancedAt   time.Duration // when it last made progress
}

// observe records a follower's position, and whether it has made progress: it has applied records, received Raft
// entries that it needs, or is receiving a snapshot. lsn is its last applied record.
func (p *followerProgress) observe(now time.Duration, lsn uint64, raftContact contact) {
	// Only a lasting snapshot counts, as short ones may be failing over and over. The transport aborts one that stalls.
	const minSnapshotTime = stalledAfter / 3
	if !raftContact.receivingSnapshot {
		p.noSnapshotAt = now
	}
	receivingSnapshot := now-p.noSnapshotAt > minSnapshotTime

	// Once the follower has the entries up to its target, only applying them is progress.
	receivedNeededEntries := p.index < p.targetIndex && raftContact.matchIndex > p.index
	appliedRecords := lsn != p.lsn
	if appliedRecords || receivedNeededEntries || receivingSnapshot {
		p.advancedAt = now
	}

	p.lsn = lsn
	p.index = raftContact.matchIndex
}

// retarget gives a follower that has reached its target a new one: the leader's current position.
//
// Under load, even a healthy follower is always a little behind. It therefore counts as keeping up if it has every
// record, or if it took no longer than limit to get to where the leader was.
func (p *followerProgress) retarget(now, limit time.Duration, leaderLSN, leaderIndex uint64) {
	if p.lsn < p.targetLSN {
		return
	}

	hasAllRecords := p.lsn >= leaderLSN
	reachedInTime := now-p.targetSetAt <= limit
	if hasAllRecords || reachedInTime {
		p.keptUpAt = now
	}

	p.targetLSN = leaderLSN
	p.targetIndex = leaderIndex
	p.targetSetAt = now
	p.advancedAt = now
}

// lagLoop keeps Node.lags current while this node leads. It sends no requests while all followers have every record.
func (n *Node) lagLoop() {
	var progress map[string]*followerProgress // by member ID
	var term uint64                           // in which progress was measured

	for n.awaitTick() {
		raftNode := n.raft.Load()
		store := n.attachedStore()
		leading := n.servingAsLeader.Load() && store != nil
		if !leading || raftNode.CurrentTerm() != term {
			// Discard the measurements of an earlier leadership.
			progress = nil
			term = raftNode.CurrentTerm()
			n.lags.Store(nil)
			continue
		}

		progress = n.measureLag(progress, store.AppliedLSN(), raftNode.LastIndex())
	}
}

// measureLag runs on the leader, and records in n.lags which followers do not keep up. lsn and index are the ends of
// the leader's store and Raft log. It returns each follower's progress by member ID, which the next call takes as
// previous.
func (n *Node) measureLag(previous map[string]*followerProgress, lsn, index uint64) map[string]*followerProgress {
	progress := make(map[string]*followerProgress)
	var behind []Member // as last seen; only these need a query
	for _, member := range n.members() {
		if member.ID == n.self.ID {
			continue
		}

		follower := previous[member.ID]
		if follower == nil {
			follower = &followerProgress{keptUpAt: time.Since(n.startedAt)}
		}
		progress[member.ID] = follower

		if follower.lsn < lsn {
			behind = append(behind, member)
		}
	}

	peers := n.queryAll(n.ctx, addressesOf(behind))
	for i, peer := range peers {
		id := behind[i].ID
		n.observeFollower(progress[id], id, &peer)
	}

	n.publishLags(progress, lsn, index)
	return progress
}

// observeFollower updates the progress of the member id from peer, the result of querying that member's address.
func (n *Node) observeFollower(progress *followerProgress, id string, peer *Peer) {
	now := time.Since(n.startedAt)
	responded := peer.Err == nil && peer.Info.ID == id
	if !responded || peer.Info.ProblemCode == problemOpening {
		// Status reports these problems separately. Do not count this time as a stall once the node is back.
		progress.advancedAt = now
		return
	}

	raftContact := n.contactWith(raft.ServerID(id))
	progress.observe(now, peer.Info.LSN, raftContact)
}

// publishLags stores in n.lags a report on each follower that has been behind for too long. A follower is measured
// against a target, an earlier position of the leader. Once it gets there, the leader's current lsn and index become
// its next target.
func (n *Node) publishLags(progress map[string]*followerProgress, lsn, index uint64) {
	now := time.Since(n.startedAt)
	maxTimeBehind := catchUpAttempts * applyTimeout(n.Timeout)

	lags := make(map[string]lag)
	for id, follower := range progress {
		follower.retarget(now, maxTimeBehind, lsn, index)
		behindFor := now - follower.keptUpAt
		if behindFor <= maxTimeBehind {
			continue
		}

		raftContact := n.contactWith(raft.ServerID(id))
		report := lag{
			Behind:            behindFor,
			Idle:              now - follower.advancedAt,
			ReceivingSnapshot: raftContact.receivingSnapshot,

			SnapshotFailure: raftContact.snapshotFailure,
		}
		targetOverdue := now-follower.targetSetAt > applyTimeout(n.Timeout)
		if targetOverdue {
			report.Due = follower.targetLSN // the LSN that a healthy follower would have applied by now
		}
		lags[id] = report
	}

	n.lags.Store(&lags)
}

// addLag records for how long a follower has been behind, according to the leader's report, and marks it as stalled
// or catching up. leader is the leader's address.
func (m *MemberStatus) addLag(report lag, leader string) {
	m.LagMS = report.Behind.Milliseconds()
	if m.State == StateUnreachable || m.State == StateFaulty {
		return // keep the more serious state
	}
	if expectedLSN := report.Due; m.LSN >= expectedLSN {
		return // it still has time, or has recovered since the report
	}

	switch {
	case report.SnapshotFailure != "":
		m.State = StateStalled
		m.SnapshotFailed = true
		m.Error = fmt.Sprintf("the leader %s cannot create a snapshot for it: %s", leader, report.SnapshotFailure)
		m.Advice = "check the free space, disk and log of " + leader + "; do not stop another node meanwhile"
	case report.Idle > stalledAfter:
		m.State = StateStalled
		m.Error = fmt.Sprintf("it is %d records behind, and has made no progress for %v",
			m.Lag, report.Idle.Truncate(time.Second))
		m.Advice = "check its log, its disk and its link to the leader; do not stop another node meanwhile"
	case report.ReceivingSnapshot:
		m.State = StateCatchingUp
		m.Error = "it is receiving a snapshot"
		m.Advice = "wait; its lag falls only when the snapshot is complete"
	default:
		m.markCatchingUp()
	}
}

// markCatchingUp marks the member as behind the leader, with advice for the operator.
func (m *MemberStatus) markCatchingUp() {
	m.State = StateCatchingUp
	m.Error = "it is catching up"
	m.Advice = "wait; if it does not gain on the leader, its disk or link is too slow for the load"
}

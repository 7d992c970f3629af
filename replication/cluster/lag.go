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

	Copying bool `json:"copying,omitempty"` // it is receiving a snapshot
}

// followerProgress tracks a follower's progress toward a target, which is an earlier position of the leader. Its times
// are relative to Node.startedAt. Only lagLoop's goroutine uses it.
type followerProgress struct {
	targetLSN, targetIndex uint64
	targetSetAt            time.Duration

	lsn, index   uint64        // of the follower's store and Raft log, when last seen
	notCopyingAt time.Duration // when it was last seen without a snapshot under way
	keptUpAt     time.Duration // when it last reached a target in time
	advancedAt   time.Duration // when it last made progress
}

// observe notes the follower's LSN and what the transport knows of it.
func (p *followerProgress) observe(now time.Duration, lsn uint64, c contact) {
	if !c.copying {
		p.notCopyingAt = now
	}
	receives := c.matchIndex > p.index && p.index < p.targetIndex // once it has the entries, only applying them is progress
	copies := now-p.notCopyingAt > stalledAfter/3                 // the transport ends a snapshot that stalls; short ones may be failing over and over
	if lsn != p.lsn || receives || copies {
		p.advancedAt = now
	}
	p.lsn, p.index = lsn, c.matchIndex
}

// retarget moves the target to the leader's position if the follower has reached it. It has kept up if that took no
// longer than limit.
func (p *followerProgress) retarget(now, limit time.Duration, lsn, index uint64) {
	if p.lsn < p.targetLSN {
		return
	}
	if p.lsn >= lsn || now-p.targetSetAt <= limit {
		p.keptUpAt = now
	}
	p.targetLSN = lsn
	p.targetIndex = index
	p.targetSetAt = now
	p.advancedAt = now
}

// lagLoop keeps Node.lags current while this node leads. It sends no requests while all followers have every record.
func (n *Node) lagLoop() {
	var progress map[string]*followerProgress // by member ID
	for term := uint64(0); n.awaitTick(); {
		r := n.raft.Load()
		store := n.attachedStore()
		if !n.servingAsLeader.Load() || store == nil || r.CurrentTerm() != term {
			progress = nil
			term = r.CurrentTerm()
			n.lags.Store(nil)
			continue
		}
		progress = n.measureLag(progress, store.AppliedLSN(), r.LastIndex())
	}
}

// measureLag runs on the leader, and records in n.lags which followers do not keep up. lsn and index are the ends of
// the leader's store and Raft log. It returns each follower's progress by member ID, which the next call takes as
// previous.
func (n *Node) measureLag(previous map[string]*followerProgress, lsn, index uint64) map[string]*followerProgress {
	progress := make(map[string]*followerProgress)
	var behind []Member // as last seen; only these need a query
	for _, m := range n.members() {
		if m.ID == n.self.ID {
			continue
		}
		p := previous[m.ID]
		if p == nil {
			p = &followerProgress{keptUpAt: time.Since(n.startedAt)}
		}
		progress[m.ID] = p
		if p.lsn < lsn {
			behind = append(behind, m)
		}
	}

	for i, peer := range n.queryAll(n.ctx, addressesOf(behind)) {
		id := behind[i].ID
		n.observeFollower(progress[id], id, &peer)
	}

	n.publishLags(progress, lsn, index)
	return progress
}

// observeFollower updates p with the response from the address of the member id.
func (n *Node) observeFollower(p *followerProgress, id string, peer *Peer) {
	now := time.Since(n.startedAt)
	responded := peer.Err == nil && peer.Info.ID == id
	if !responded || peer.Info.problem() == problemOpening {
		// Status reports these problems separately. Do not count this time as a stall once the node is back.
		p.advancedAt = now
		return
	}
	p.observe(now, peer.Info.LSN, n.contactWith(raft.ServerID(id)))
}

// publishLags moves the followers' targets toward the leader's lsn and index, and stores in n.lags those that have not
// kept up for as long as Check would wait. A target is due only once a healthy follower would have applied it.
func (n *Node) publishLags(progress map[string]*followerProgress, lsn, index uint64) {
	now := time.Since(n.startedAt)
	limit := catchUpAttempts * applyTimeout(n.Timeout)
	lags := make(map[string]lag)
	for id, p := range progress {
		p.retarget(now, limit, lsn, index)
		if now-p.keptUpAt > limit {
			l := lag{Behind: now - p.keptUpAt, Idle: now - p.advancedAt, Copying: n.contactWith(raft.ServerID(id)).copying}
			if now-p.targetSetAt > applyTimeout(n.Timeout) {
				l.Due = p.targetLSN
			}
			lags[id] = l
		}
	}
	n.lags.Store(&lags)
}

// addLag adds the leader's report to the status of a follower that lacks records.
func (m *MemberStatus) addLag(l lag) {
	m.LagMS = l.Behind.Milliseconds()
	switch {
	case m.State == StateUnreachable || m.State == StateFaulty:
	case m.LSN >= l.Due: // it may have recovered since the report
	case l.Idle > stalledAfter:
		m.State, m.Error = StateStalled, fmt.Sprintf("it is %d records behind, and has made no progress for %v", m.Lag, l.Idle.Truncate(time.Second))
		m.Advice = "check its log, its disk and its link to the leader; do not stop another node meanwhile"
	case l.Copying:
		m.State, m.Error = StateCatchingUp, "it is receiving a snapshot"
		m.Advice = "wait; its lag falls only when the snapshot is complete"
	default:
		m.markCatchingUp()
	}
}

func (m *MemberStatus) markCatchingUp() {
	m.State, m.Error = StateCatchingUp, "it is catching up"
	m.Advice = "wait; if it does not gain on the leader, its disk or link is too slow for the load"
}

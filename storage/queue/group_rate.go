package queue

import (
	"container/heap"
	"time"
)

// The setting group_rate makes a message group rest for 1/rate seconds after each delivery. The scheduler passes over a
// resting group, whose messages stay in place. Rests are not logged.
//
// A rest ends lazily: when a get looks at its queue, when the gate opens for a waiting get, or in housekeeping.

const (
	restCost         = 16 + messageGroupCost // bytes, including the group
	maxRestsEnded    = 1024                  // at once, so that the owner's lock is held briefly
	restWakeInterval = time.Millisecond      // wake-ups are rounded up to this, so that groups share them
	maxUnackedRests  = 2                     // in a row; further ones do not explain why a queue gets nothing done
)

// groupRests is the part of a groupScheduler that enforces group_rate.
type groupRests struct {
	groups     restingGroups
	length     time.Duration // of every rest, by the setting that syncGroups last saw
	backlogged int           // groups with awaitsRate
	resumedAt  int64         // Unix ms at which the end of a rest last gave the queue something to deliver
	unacked    uint8         // how often resumedAt was set without an ack in between, up to maxUnackedRests
	full       bool          // the limit on reservations allows no further rest, so no group may deliver
}

// beginRest makes the group with this hash rest, because it is delivering a message of q.
func (ix *Index) beginRest(q *Queue, hash uint64) {
	gs := q.groups
	grp := gs.beginUpdate(hash)

	// Timers fire late. A delivery that closely follows a rest counts as punctual, or these delays would add up.
	isPunctual := grp.restTime != 0 && ix.monotonicNow-grp.restTime <= rateBurst
	if !isPunctual {
		grp.restTime = ix.monotonicNow
	}

	grp.isResting = true
	heap.Push(&gs.rests.groups, grp)
	gs.endUpdate(grp)

	if ix.restingQueues == nil {
		ix.restingQueues = make(map[*Queue]struct{})
	}
	ix.restingQueues[q] = struct{}{}
}

// syncGroups brings q's scheduler, which must exist, up to date with the settings and the clock. It returns how many
// rests it has ended. If that is maxRestsEnded, more may be over.
func (ix *Index) syncGroups(q *Queue) (restsEnded int) {
	gs := q.groups
	values := ix.rules.settingsOf(q)
	gs.syncDefaultLimit(values.GroupLimit)
	if gs.restingCount() == 0 {
		return 0
	}

	gs.rests.length = 0
	if values.GroupRate > 0 {
		gs.rests.length = time.Duration(float64(time.Second) / values.GroupRate)
	}

	wasLimited := q.awaitsGroupRate()
	restsEnded = gs.endRests(ix.monotonicNow)
	gs.rests.full = ix.tooManyRests(q)
	if wasLimited && !q.awaitsGroupRate() {
		q.noteGroupsResumed(ix.now)
	}
	return restsEnded
}

// noteGroupsResumed records that the end of a rest has given q something to deliver. It stops doing so while workers
// take jobs but ack none, or each rest would restart the time after which q counts as stuck.
func (q *Queue) noteGroupsResumed(now int64) {
	if unacked := q.unackedRests(); unacked < maxUnackedRests {
		q.groups.rests.unacked = unacked + 1
		q.groups.rests.resumedAt = now
	}
}

// unackedRests returns how often q has resumed after a rest since its last ack, up to maxUnackedRests.
func (q *Queue) unackedRests() uint8 {
	if q.consumers != nil && q.consumers.LastAcked >= q.groups.rests.resumedAt {
		return 0
	}
	return q.groups.rests.unacked
}

// endRests ends up to maxRestsEnded of the rests that are over at the monotonic time now, and returns their number.
func (gs *groupScheduler) endRests(now time.Duration) (ended int) {
	for ended < maxRestsEnded && gs.restingCount() > 0 && gs.firstRestEnd() <= now {
		grp := heap.Pop(&gs.rests.groups).(*group)
		gs.beginUpdate(grp.hash)
		grp.isResting = false
		grp.restTime += gs.rests.length
		gs.endUpdate(grp)
		ended++
	}
	return ended
}

// tooManyRests reports whether q's resting groups have used up its share of the limit on reservations. That holds up
// only its grouped messages. Every queue may have one rest, so that others cannot stop it.
func (ix *Index) tooManyRests(q *Queue) bool {
	gs, all := q.groups, &ix.allGroups
	if gs.restingCount() == 0 {
		return false
	}

	limit := &ix.reservationLimit
	reserved := len(ix.reservedByID)
	if limit.exceedsShare(q, 0, 0, reserved) {
		return false // the reservations alone are too many, which atReservationLimit reports
	}
	return limit.exceedsShare(q, gs.blockingRetries+gs.restingCount(), all.blockingRetries+all.resting, reserved)
}

// noteFullRests records that too many rests hold up other groups of q, if they do, and has ServeBlocked try again.
func (ix *Index) noteFullRests(q *Queue) {
	if q.groups.awaitsRoomToRest() {
		ix.reservationLimit.lastRestsFull = ix.now
		ix.reservationLimit.block(q)
	}
}

// Rests returns how many groups rest, and the Unix ms when their number last kept another group from delivering.
func (ix *Index) Rests() (count, lastFull int64) {
	return ix.allGroups.resting, ix.reservationLimit.lastRestsFull
}

// awaitsRoomToRest reports whether a group could deliver if fewer others rested.
func (gs *groupScheduler) awaitsRoomToRest() bool {
	return gs.rests.full && (gs.deliverableGroups() > 0 || !gs.allGroupsKnown())
}

// awaitsGroupRate reports whether q, which must have a scheduler, can deliver nothing now, but can once a rest ends.
func (q *Queue) awaitsGroupRate() bool {
	if q.groups.rests.backlogged == 0 && !q.groups.awaitsRoomToRest() {
		return false
	}

	msg, needsDiskRead := q.firstReady()
	return msg == nil && !needsDiskRead
}

// GroupRests reports whether the group with this hash is resting.
func (q *Queue) GroupRests(hash uint64) bool {
	if q.groups == nil {
		return false
	}

	grp := q.groups.byHash[hash]
	return grp != nil && grp.isResting
}

// restingCount returns the number of resting groups. gs may be nil.
func (gs *groupScheduler) restingCount() int64 {
	if gs == nil {
		return 0
	}
	return int64(len(gs.rests.groups))
}

// firstRestEnd returns the monotonic time at which the oldest rest is over. There must be one.
func (gs *groupScheduler) firstRestEnd() time.Duration {
	return gs.rests.groups[0].restTime + gs.rests.length
}

// nextRestWake returns the monotonic time at which to serve waiting gets because a rest is over, or 0 if no group
// rests. gs may be nil.
func (gs *groupScheduler) nextRestWake() time.Duration {
	if gs.restingCount() == 0 {
		return 0
	}
	return (gs.firstRestEnd() + restWakeInterval - 1).Truncate(restWakeInterval)
}

// EndRests ends the rests that are over in a random sample of queues, which frees the memory of those that no get
// visits. Call it periodically, and again at once if it returns true.
func (ix *Index) EndRests() (more bool) {
	sampled, ended := 0, 0
	for q := range ix.restingQueues {
		if q.groups != nil {
			ended += ix.syncGroups(q)
			ix.serveAfterGroupChange(q)
		}
		if q.groups.restingCount() == 0 {
			delete(ix.restingQueues, q)
		}

		sampled++
		if sampled >= maxSamples || ended >= maxRestsEnded {
			break
		}
	}

	if len(ix.restingQueues) == 0 {
		ix.restingQueues = nil // a map never shrinks
	}
	return ended >= maxRestsEnded
}

// restingGroups is a heap of groups by the start of their rests. All rests of a queue are equally long, so that is also
// the order in which they end, even after a change of the rate. A FIFO list would not do, because beginRest backdates.
type restingGroups []*group

func (h restingGroups) Len() int           { return len(h) }
func (h restingGroups) Less(i, j int) bool { return h[i].restTime < h[j].restTime }
func (h restingGroups) Swap(i, j int)      { h[i], h[j] = h[j], h[i] }

// Push implements heap.Interface.
func (h *restingGroups) Push(item any) { *h = append(*h, item.(*group)) }

// Pop implements heap.Interface.
func (h *restingGroups) Pop() any {
	last := len(*h) - 1
	grp := (*h)[last]

	(*h)[last] = nil // so that the array does not keep grp alive
	*h = (*h)[:last]
	return grp
}

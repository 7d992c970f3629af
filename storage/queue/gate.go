package queue

import (
	"time"

	"qserver/storage/settings"
)

// gates tracks the queues whose waiters cannot be served for now. A queue's gate is shut while the queue is paused, or
// has reached its max_reserved or its rate limit.
type gates struct {
	blocked   map[*Queue]struct{} // queues with waiters whose gate was shut; some may be open by now
	openings  sortedSet[opening]  // when the clock may open a gate
	toRecheck []*Queue            // queues whose gate an ack, an expired lease or a setting may have opened
	wake      bool                // the earliest opening has changed since OpenGates
}

// opening is a time at which a queue may be able to deliver again.
type opening struct {
	at    time.Duration // monotonic
	queue *Queue
}

func newGates() gates {
	less := func(a, b opening) bool {
		if a.at != b.at {
			return a.at < b.at
		}
		return a.queue.Num < b.queue.Num
	}

	return gates{blocked: make(map[*Queue]struct{}), openings: newSortedSet(less)}
}

const (
	rateBurst        = 10 * time.Millisecond // how much unused time a rate-limited queue may catch up on
	rateWakeInterval = 5 * time.Millisecond  // openings are rounded up to this, so that deliveries share a wake-up
)

// mayDeliver reports whether q's pauses, its max_reserved and its rate limit allow a delivery now. If not, it arranges
// for q's waiters to be served when that may have changed.
func (g *gates) mayDeliver(q *Queue, rules *Rules, now int64, monotonicNow time.Duration) bool {
	open, until := q.checkGate(rules, now, monotonicNow)
	if open {
		return true
	}

	exists := q.Num != 0 // a queue that no enqueue has created has nothing to deliver
	if exists && q.HasWaiters() {
		g.blockUntil(q, until)
	}
	return false
}

// checkGate reports whether q's pauses, its max_reserved and its rate limit allow a delivery. If not, until is the
// monotonic time at which to check again, or 0 if waiting alone will not help. now is the wall clock in Unix ms, and
// mono is the monotonic clock.
func (q *Queue) checkGate(rules *Rules, now int64, mono time.Duration) (open bool, until time.Duration) {
	if len(rules.pauses) > 0 {
		pause := rules.Pause(now)
		deliveriesPaused := pause.Reserve         // a pause may also stop only enqueues
		if deliveriesPaused && pause.Until == 0 { // it has no end
			return false, 0
		}
		if deliveriesPaused {
			timeLeft := time.Duration(pause.Until-now) * time.Millisecond
			return false, mono + timeLeft
		}
	}

	consumers := q.consumers
	if consumers == nil { // q has not delivered anything yet, so it cannot have reached either limit
		return true, 0
	}

	if q.atMaxReserved(rules) {
		return false, 0
	}

	if rules.Rate > 0 && consumers.nextDeliveryAt > mono {
		// Round up, so that several deliveries share one wake-up.
		nextTick := (consumers.nextDeliveryAt/rateWakeInterval + 1) * rateWakeInterval
		return false, nextTick
	}

	return true, 0
}

// atMaxReserved reports whether q's max_reserved allows no delivery until a reservation ends.
func (q *Queue) atMaxReserved(rules *Rules) bool {
	if rules.MaxReserved == 0 || q.consumers == nil {
		return false
	}

	// Quarantined and held-back messages count as reserved, but no worker has them.
	inProgress := int64(q.reserved) - int64(q.consumers.quarantined) - int64(q.consumers.heldBack)
	return inProgress >= int64(rules.MaxReserved)
}

// OutcomeAwaited reports whether the next delivery from the queue of msg, which is reserved, may have to wait for msg's
// outcome: the queue has reached its max_reserved, or msg's group has a limit and no other message is available.
func (ix *Index) OutcomeAwaited(msg *Message) bool {
	q := msg.queue
	if rules := ix.RulesOf(q); rules != nil && q.atMaxReserved(rules) {
		return true
	}

	if limit := ix.GroupLimitOf(msg); limit == 0 || limit == settings.GroupUnlimited {
		return false
	}
	next, _ := q.firstReady()
	return next == nil
}

// CountsReserved reports whether q has a max_reserved limit.
func (ix *Index) CountsReserved(q *Queue) bool {
	rules := ix.rules.forQueue(q)
	return rules != nil && rules.MaxReserved > 0
}

// spendRate counts a delivery against q's rate limit, if any, by postponing the next one: by 250 ms at a rate of 4.
func (q *Queue) spendRate(rules *Rules, monotonicNow time.Duration) {
	if rules.Rate > 0 {
		interval := time.Duration(float64(time.Second) / rules.Rate)
		start := max(q.consumers.nextDeliveryAt, monotonicNow-rateBurst) // catch up on at most rateBurst
		q.consumers.nextDeliveryAt = start + interval
	}
}

// blockUntil records that q has waiters but cannot deliver before the monotonic time until. With 0, no opening is
// scheduled.
func (g *gates) blockUntil(q *Queue, until time.Duration) {
	g.blocked[q] = struct{}{}
	if until == 0 || until == q.consumers.gateOpensAt {
		return
	}

	g.openings.Delete(opening{at: q.consumers.gateOpensAt, queue: q})
	q.consumers.gateOpensAt = until
	g.openings.Set(opening{at: until, queue: q})

	if first, _ := g.openings.Min(); first.queue == q {
		g.wake = true // the timer must be reset to the new earliest opening
	}
}

// forgetGate stops tracking q after its last waiter has left.
func (g *gates) forgetGate(q *Queue) {
	delete(g.blocked, q)
	g.openings.Delete(opening{at: q.consumers.gateOpensAt, queue: q})
	q.consumers.gateOpensAt = 0
}

// scheduleRecheck makes the next OpenGates serve q's waiters, if it has any. Call it when a reservation ends or q's
// rules change.
func (g *gates) scheduleRecheck(q *Queue) {
	if q.HasWaiters() {
		g.toRecheck = append(g.toRecheck, q)
	}
}

// OpenGates serves the queues whose gates may have opened since the last call. wake reports that NextOpening may be
// earlier than before, or that TakeCold has new queues.
func (ix *Index) OpenGates() (wake bool) {
	if ix.rules != nil {
		wake = ix.openGates()
	}

	wake = wake || ix.refills.grown
	ix.refills.grown = false
	return wake
}

// openGates resumes deliveries to waiting gets in the queues that a pause, a rate limit or max_reserved may no longer
// block.
//
// wake reports whether the caller must reset its timer, because the next time at which a queue opens has changed since
// the last call.
func (ix *Index) openGates() (wake bool) {
	allGates := &ix.rules.gates

	// Collect the queues whose opening time has come.
	for {
		first, ok := allGates.openings.Min()
		if !ok || first.at > ix.monotonicNow {
			break
		}

		allGates.openings.PopMin()
		first.queue.consumers.gateOpensAt = 0
		allGates.toRecheck = append(allGates.toRecheck, first.queue)
	}

	for _, q := range allGates.toRecheck {
		ix.serveWaiters(q)
	}
	clear(allGates.toRecheck)
	allGates.toRecheck = allGates.toRecheck[:0]

	wake = allGates.wake
	allGates.wake = false
	return wake
}

// NextOpening returns the earliest monotonic time at which the gate of a queue with waiters may open. ok is false if no
// opening is scheduled.
func (ix *Index) NextOpening() (at time.Duration, ok bool) {
	if ix.rules == nil {
		return 0, false
	}

	first, ok := ix.rules.openings.Min()
	return first.at, ok
}

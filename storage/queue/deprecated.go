package queue

import (
	"time"
	"unsafe"

	"qserver/storage/settings"
)

// AtLimit reports whether the reserved message becomes a dead letter if this attempt fails.
//
// Deprecated: End applies the limit.
func (ix *Index) AtLimit(reservation *Reservation) bool {
	queueSettings := ix.rules.settingsOf(reservation.Msg.queue)
	return attemptsExhausted(queueSettings, reservation.attemptNumber())
}

// ProposeDelivery counts a delivery as an attempt while it is still in progress, and returns the log record that saves
// the count. ok is false if its queue has no limit of deliveries, or the delivery is counted already.
//
// Deprecated: a crash of the server would cost the job an attempt.
func (ix *Index) ProposeDelivery(reservation *Reservation) (op Op, ok bool) {
	if !ix.rules.limitsDeliveries(reservation.Msg.queue) || reservation.counted {
		return Op{}, false
	}

	reservation.counted = true
	reservation.Msg.Deliveries = oneMoreAttempt(reservation.Msg.Deliveries)
	return reservation.Msg.proposeDeliveryCount(nil /* fields */), true
}

// Release returns the reserved message to its old position, and counts an attempt.
//
// Deprecated: use End.
func (ix *Index) Release(reservation *Reservation) {
	ix.End(reservation, Report{Cause: CauseReleased, Position: settings.PositionKeep})
}

// Fail releases the reserved message, counts an attempt and records its error. With bury, the message becomes a dead
// letter. If ok is true, op must be staged.
//
// Deprecated: use End.
func (ix *Index) Fail(reservation *Reservation, errorText []byte, bury bool) (op Op, ok bool) {
	report := Report{
		Cause:    CauseFailed,
		Retry:    RetryAfterDelay,
		Position: settings.PositionKeep,
		Error:    errorText,
		Expected: true,
	}
	if bury {
		report.Retry = RetryNever
	}

	return ix.End(reservation, report)
}

// CountFailure counts a failure that a worker reports. Call it before Fail or ProposeRelease.
//
// Deprecated: End counts failures.
func (ix *Index) CountFailure(reservation *Reservation, message []byte) {
	ix.failures.countFailure(reservation.Msg.queue, message, ix.now)
}

// Requeue ends a reservation without counting an attempt. Its message is ready again at due, Unix ms, or at once if due
// is 0. If ok is true, op must be staged.
//
// Deprecated: use End.
func (ix *Index) Requeue(reservation *Reservation, due int64) (op Op, ok bool) {
	report := Report{Cause: CauseRequeued}
	if due != 0 {
		delayMS := max(1, due-ix.now)
		report.Delay = time.Duration(delayMS) * time.Millisecond
	}
	return ix.End(reservation, report)
}

// ProposeRelease ends a reservation, counts an attempt whatever the limit, and returns the Op that makes its message
// ready again at due, Unix ms.
//
// Deprecated: use End.
func (ix *Index) ProposeRelease(reservation *Reservation, due int64, errorText []byte) Op {
	ix.removeFromHolder(reservation)
	ix.countOutcome(reservation, &Report{Cause: CauseFailed}, outcome{countsAsAttempt: true})

	fields := ix.deliveryFields(reservation.Msg, reservation.reservedAtUnix, errorText)
	return ix.proposeDelay(reservation.Msg, reservation.attemptNumber(), due, fields)
}

// MakeDueReady makes up to limit due messages that are in memory ready. It reports whether more may be due.
//
// Deprecated: use DueTurns and MakeReady.
func (ix *Index) MakeDueReady(limit int) (more bool) {
	for _, turn := range ix.DueTurns(ix.delayed.order.Len()) {
		limit -= ix.MakeReady(turn.Queue, limit)
	}
	return limit <= 0
}

// Duplicate reports whether the dedup ID key of q is in memory and has not expired. q must not be nil.
//
// Deprecated: it misses the IDs that only the tree has. Use DuplicateInMemory, and then read the tree.
func (ix *Index) Duplicate(q *Queue, key []byte) bool {
	return ix.DuplicateInMemory(q, key, HashDedup(q.Name, key))
}

// EvictWarm evicts warm messages until about target bytes are counted or none is left.
//
// Deprecated: use Surplus and Evict, between which the caller can release its lock.
func (ix *Index) EvictWarm(target int64, limits Limits) {
	for messages := range ix.Surplus(target, 1) {
		ix.Evict(messages, limits)
	}
}

// RetryBytes returns the memory used to track retries. It has a fixed budget, and no other sum includes it. Only tests
// use it.
func (ix *Index) RetryBytes() int64 { return ix.failures.retryBytes }

// FailureGroupBytes returns the memory used by the failure groups. Their number limits it, and no other sum includes
// it. Only tests use it.
func (ix *Index) FailureGroupBytes() int64 {
	size := int64(cap(ix.failureGroups)) * int64(unsafe.Sizeof(FailureGroup{}))
	for _, grp := range ix.failureGroups {
		size += int64(len(grp.Queue) + len(grp.Class) + len(grp.Text) + len(grp.Error))
	}
	return size
}

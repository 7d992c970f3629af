package queue

import (
	"time"
	"unsafe"

	"qserver/storage/settings"
)

// AtLimit reports whether r's message becomes a dead letter if this attempt fails.
//
// Deprecated: End applies the limit.
func (ix *Index) AtLimit(r *Reservation) bool {
	return attemptsExhausted(ix.rules.settingsOf(r.Msg.queue), r.attemptNumber())
}

// ProposeDelivery counts the delivery r as an attempt while it is still in progress, and returns the log record that
// saves the count. ok is false if its queue has no limit of deliveries, or r is counted already.
//
// Deprecated: a crash of the server would cost the job an attempt.
func (ix *Index) ProposeDelivery(r *Reservation) (op Op, ok bool) {
	if !ix.rules.limitsDeliveries(r.Msg.queue) || r.counted {
		return Op{}, false
	}
	r.counted = true
	r.Msg.Deliveries = oneMoreAttempt(r.Msg.Deliveries)
	return r.Msg.proposeDeliveryCount(nil /* fields */), true
}

// Release returns r's message to its old position, and counts an attempt.
//
// Deprecated: use End.
func (ix *Index) Release(r *Reservation) {
	ix.End(r, Report{Cause: CauseReleased, Position: settings.PositionKeep})
}

// Fail is Release with an error. With bury, the message becomes a dead letter. If ok is true, op must be staged.
//
// Deprecated: use End.
func (ix *Index) Fail(r *Reservation, text []byte, bury bool) (op Op, ok bool) {
	e := Report{Cause: CauseFailed, Retry: RetryAfterDelay, Position: settings.PositionKeep, Error: text, Expected: true}
	if bury {
		e.Retry = RetryNever
	}
	return ix.End(r, e)
}

// CountFailure counts the failure that r's worker reports, before Fail or ProposeRelease.
//
// Deprecated: End counts failures.
func (ix *Index) CountFailure(r *Reservation, message []byte) {
	ix.failures.countFailure(r.Msg.queue, message, ix.now)
}

// Requeue ends r without counting an attempt. Its message is ready again at due, Unix ms, or at once if due is 0. If ok
// is true, op must be staged.
//
// Deprecated: use End.
func (ix *Index) Requeue(r *Reservation, due int64) (op Op, ok bool) {
	e := Report{Cause: CauseRequeued}
	if due != 0 {
		e.Delay = time.Duration(max(1, due-ix.now)) * time.Millisecond
	}
	return ix.End(r, e)
}

// ProposeRelease ends r, counts an attempt whatever the limit, and returns the Op that makes its message ready again at
// due, Unix ms.
//
// Deprecated: use End.
func (ix *Index) ProposeRelease(r *Reservation, due int64, text []byte) Op {
	ix.removeFromHolder(r)
	ix.countOutcome(r, &Report{Cause: CauseFailed}, outcome{countsAsAttempt: true})
	return ix.proposeDelay(r.Msg, r.attemptNumber(), due, ix.deliveryFields(r.Msg, r.reservedAtUnix, text))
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

// Duplicate is DuplicateInMemory for a queue that exists.
//
// Deprecated: it misses the IDs that only the tree has. Use DuplicateInMemory, and then read the tree.
func (ix *Index) Duplicate(q *Queue, key []byte) bool {
	return ix.DuplicateInMemory(q, key, HashDedup(q.Name, key))
}

// EvictWarm evicts warm messages until about target bytes are counted or none is left.
//
// Deprecated: use Surplus and Evict, between which the caller can release its lock.
func (ix *Index) EvictWarm(target int64, lim Limits) {
	for messages := range ix.Surplus(target, 1) {
		ix.Evict(messages, lim)
	}
}

// RetryBytes is the memory for tracking retries. It has a fixed budget, and no other sum includes it. Only tests use
// it.
func (ix *Index) RetryBytes() int64 { return ix.failures.retryBytes }

// FailureGroupBytes is the memory of the failure groups. Their number limits it, and no other sum includes it. Only
// tests use it.
func (ix *Index) FailureGroupBytes() int64 {
	n := int64(cap(ix.failureGroups)) * int64(unsafe.Sizeof(FailureGroup{}))
	for _, g := range ix.failureGroups {
		n += int64(len(g.Queue) + len(g.Class) + len(g.Text) + len(g.Error))
	}
	return n
}

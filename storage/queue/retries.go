package queue

import (
	"bytes"

	"github.com/tidwall/btree"
)

// A retry is a delayed message with at least one failed attempt. The tree stores retries among all other delayed messages, so the index
// tracks their positions and error groups. This state is derived: applied records maintain it, and RestoreRetry rebuilds it after a start.

// Memory for tracking the retries of all queues, in bytes. Retries beyond the budget are found by scanning.
const (
	retryBudget    = 8 << 20
	retryReserve   = 1 << 20 // of the budget, for queues with few retries
	retryCost      = 48
	retryGroupCost = 300 // without its text; includes a share of the retrySet
)

// RetryGroup counts the retries of a queue that have the same error.
type RetryGroup struct {
	Text    string
	Group   uint64 // see GroupOf
	Count   int64
	NextDue int64  // Unix ms
	Sample  uint64 // id of the retry that is due next
	Failed  uint32 // the highest number of failed attempts
}

type retryError struct {
	text  string
	group uint64
	count int
}

type retry struct {
	due    int64
	id     uint64
	err    *retryError
	failed uint32
}

func lessRetry(a, b retry) bool { return a.due < b.due || a.due == b.due && a.id < b.id }

// retrySet holds the tracked retries of one queue. It is never empty.
type retrySet struct {
	byDue  *btree.BTreeG[retry]
	errors map[uint64]*retryError
	bytes  int64
}

// trackOutcome updates retries and failure streaks for op, which has just been applied to q.
func (ix *Index) trackOutcome(q *Queue, op *Op) {
	switch op.Kind {
	case KindRemove:
		if op.More != nil { // failed, and handled elsewhere
			ix.countHandled(q, op)
		} else if op.Reason == Acked {
			ix.countSuccess(q)
		}
		ix.dropRetry(q, op)
	case KindCount:
		if ix.following && !op.Staged && op.More != nil && len(op.More.Error) > 0 { // retried at once
			ix.countFailure(q, op.More.Error)
		}
	case KindBury:
		// Neither an operator, who buries delayed messages, nor the ack of a skipped delivery reports a failure.
		if ix.following && !op.Staged && op.More != nil && op.Due <= op.More.Died && !bytes.HasPrefix(op.More.Error, []byte(skippedPrefix)) {
			ix.countFailure(q, op.More.GroupText)
		}
		ix.dropRetry(q, op)
	case KindRedrive:
		if from := ix.nums[op.From]; from == q {
			ix.untrackRetry(q, op.Due, op.ID)
		} else if from != nil {
			ix.dropRetry(from, op)
		}
	case KindRelease:
		ix.untrackRetry(q, op.Due, op.ID)
		var text []byte
		if op.More != nil {
			text = op.More.Error
		}
		if !op.Staged && len(text) > 0 {
			ix.replayFailure(q, text)
		}
		if m := ix.find(q, op.address(), op.NewDue, op.ID); m != nil {
			_, text = m.Told()
		}
		ix.trackRetry(q, retry{due: op.NewDue, id: op.ID, failed: op.Count}, text)
	case KindPurge:
		ix.endStreak(q)
		fallthrough
	case KindForget:
		if set := q.retries(); set != nil {
			ix.retryBytes -= set.bytes
		}
		if use := q.consumers; use != nil {
			use.retries, use.untrackedUntil = nil, 0
		}
	}
}

func (q *Queue) retries() *retrySet {
	if q.consumers == nil {
		return nil
	}
	return q.consumers.retries
}

// trackRetry adds r, and reports whether it is a retry that was not known before.
func (ix *Index) trackRetry(q *Queue, r retry, message []byte) bool {
	if r.failed == 0 || r.due <= ix.now {
		return false
	}
	ix.addConsumers(q)
	set := q.retries()
	if set != nil {
		if _, known := set.byDue.Get(r); known {
			return false
		}
	}
	if free := retryBudget - ix.retryBytes; free <= 0 || free < retryReserve && set != nil && set.bytes > retryReserve/32 {
		q.consumers.untrackedUntil = max(q.consumers.untrackedUntil, r.due)
		return true
	}
	if set == nil {
		set = &retrySet{byDue: btree.NewBTreeGOptions(lessRetry, btree.Options{NoLocks: true}), errors: make(map[uint64]*retryError)}
		q.consumers.retries = set
	}
	cost := int64(retryCost)
	text, group := GroupOf(message)
	if r.err = set.errors[group]; r.err == nil {
		r.err = &retryError{text: string(text), group: group}
		set.errors[group] = r.err
		cost += retryGroupCost + int64(len(text))
	}
	r.err.count++
	set.byDue.Set(r)
	set.bytes += cost
	ix.retryBytes += cost
	return true
}

// dropRetry untracks a retry that q will not attempt again. The last one of an error group takes that error out of q's streak.
func (ix *Index) dropRetry(q *Queue, op *Op) {
	if e, s := ix.untrackRetry(q, op.Due, op.ID), q.streak(); e != nil && e.count == 0 && s != nil {
		ix.forgetError(s, e.text)
	}
}

// untrackRetry returns the error of the retry, or nil if it was not tracked.
func (ix *Index) untrackRetry(q *Queue, due int64, id uint64) *retryError {
	set := q.retries()
	if set == nil || due == 0 {
		return nil
	}
	r, ok := set.byDue.Delete(retry{due: due, id: id})
	if !ok {
		return nil
	}
	cost := int64(retryCost)
	if r.err.count--; r.err.count == 0 {
		delete(set.errors, r.err.group)
		cost += retryGroupCost + int64(len(r.err.text))
	}
	set.bytes -= cost
	ix.retryBytes -= cost
	if set.byDue.Len() == 0 {
		q.consumers.retries = nil
	}
	if s := q.streak(); s != nil && due <= ix.now {
		s.active = ix.now
	}
	return r.err
}

// RestoreRetry tracks row, a delayed message of q that the tree has, if it is a retry. Its failures count toward a streak unless the queue has
// had an ack since the start, it is a straggler, or it has no error, as after an expected release.
func (ix *Index) RestoreRetry(q *Queue, row *Row) {
	var f Fields
	if row.More != nil {
		f = *row.More
	}
	if !ix.trackRetry(q, retry{due: row.Due, id: row.ID, failed: row.Deliveries}, f.Error) || q.consumers.LastAcked != 0 {
		return
	}
	if len(f.Error) == 0 || ix.isStraggler(q, int64(f.Last)*1000) {
		return
	}
	s := ix.extendStreak(q, f.Error)
	s.score = max(s.score, int8(min(row.Deliveries, failingScore)))
	s.since = earlier(s.since, int64(f.First)*1000)
}

// TracksAllRetries reports whether no retry of q was left out for lack of memory.
func (ix *Index) TracksAllRetries(q *Queue) bool {
	return q.consumers == nil || q.consumers.untrackedUntil <= ix.now || q.delayedCount() == 0
}

// EachRetry calls use for the tracked retries of q in due order, starting at (due, id), until use returns false. Each is a group of one.
func (q *Queue) EachRetry(due int64, id uint64, use func(RetryGroup) bool) {
	if set := q.retries(); set != nil {
		set.byDue.Ascend(retry{due: due, id: id}, func(r retry) bool {
			return use(RetryGroup{Text: r.err.text, Group: r.err.group, Count: 1, NextDue: r.due, Sample: r.id, Failed: r.failed})
		})
	}
}

// ProposeBuryDelayed returns the Op that makes a delayed message a dead letter. ok is false if row is out of date.
func (ix *Index) ProposeBuryDelayed(q *Queue, row *Row) (op Op, ok bool) {
	m := ix.takeOut(q, LaneDelayed, row)
	if m == nil {
		return Op{}, false
	}
	ix.addConsumers(q)
	d := Dying{m: m, why: "buried"}
	if row.More != nil {
		d.last = row.More.Last
	}
	return ix.ProposeBury(d), true
}

package storage

import (
	"slices"

	"qserver/storage/checkpoint"
	"qserver/storage/queue"
)

// queuesPerDueBatch is how many queues share one batch of due messages.
const queuesPerDueBatch = 50

// dueQueuePlan is one queue's part of a batch of due messages.
type dueQueuePlan struct {
	turn   queue.DueTurn
	limits checkpoint.DelayedRange // what to read, and how many messages to make ready
	rows   []queue.Row             // read from the tree, if turn.Cold
	next   queue.TimeKey           // where that read has stopped
}

// runDue makes one batch of delayed messages ready, divided evenly among the queues that have due ones. If logFull is
// true, the batch is small, because messages that turn out to have expired need log space.
//
// more reports that the caller should run another batch at once. postponed reports that a queue got less than its
// share, for lack of capacity or because a read failed.
func (t *timekeeper) runDue(logFull bool) (more, postponed bool) {
	now := t.lockIndex()
	plans, throttled := t.planDueLocked(now, logFull)
	version := t.treeVersionLocked()
	t.unlockIndex()
	if len(plans) == 0 {
		return false, false
	}

	readFailed := t.readDueRows(plans)
	t.runBackgroundBatch(func() { t.makeDueReadyLocked(plans, version) })

	// A queue that was slowed down is no reason to run the next batch at once.
	more = slices.ContainsFunc(plans, func(p dueQueuePlan) bool { return p.limits.Rows > shortBatch })
	return more, throttled || readFailed
}

// readDueRows fills plans with the delayed messages that are only in the tree. A plan whose read fails is cut to a
// short batch from memory, and is read again after a pause. The index must not be locked.
func (t *timekeeper) readDueRows(plans []dueQueuePlan) (failed bool) {
	for i := range plans {
		plan := &plans[i]
		if !plan.turn.Cold {
			continue
		}

		var err error
		plan.rows, plan.next, err = t.file.ReadDelayed(plan.limits)
		if err != nil {
			_ = t.noteCorruption(err)
			plan.turn.Cold = false
			plan.limits.Rows = shortBatch
			failed = true
		}
	}
	return failed
}

// makeDueReadyLocked loads the rows of plans unless a checkpoint has outdated them, and makes the due messages ready.
func (t *timekeeper) makeDueReadyLocked(plans []dueQueuePlan, version treeVersion) {
	for i := range plans {
		plan := &plans[i]
		if plan.turn.Cold && t.treeUnchangedLocked(version) {
			t.ix.FillDelayed(&plan.turn, plan.rows, plan.next)
		}
		t.ix.MakeReady(plan.turn.Queue, plan.limits.Rows)
	}
	t.checkPressureLocked()
}

// planDueLocked chooses the queues whose due messages are made ready next. postponed reports that a queue gets less
// than its share, because memory or log space is short.
func (t *timekeeper) planDueLocked(now int64, logFull bool) (plans []dueQueuePlan, postponed bool) {
	used, budget := t.ix.Bytes(), t.memoryBudgetLocked()
	checkpointDue := used > budget/8*5

	// Messages that came due cannot be evicted before a checkpoint has moved their rows. When memory runs short, the
	// queues that have plenty of ready messages are slowed down first.
	throttleAll := logFull || used > budget/8*7
	maxQueues := queuesPerDueBatch
	if throttleAll {
		maxQueues = shortBatch
	}
	turns := t.ix.DueTurns(maxQueues)

	plans = make([]dueQueuePlan, len(turns))
	for i, turn := range turns {
		r := fullDueRange(turn, len(turns), now, budget)

		// Save memory: load neither bodies nor rows that are not due yet.
		if checkpointDue {
			r.Horizon = now
			r.Bodies = false
		}
		hasPlentyReady := turn.InMemory >= t.opts.Window
		if throttleAll || (checkpointDue && hasPlentyReady) {
			r.Rows = max(1, shortBatch/len(turns))
			postponed = true
		}
		plans[i] = dueQueuePlan{turn: turn, limits: r}
	}
	return plans, postponed
}

// fullDueRange returns what an unthrottled turn may read if this many queues share the batch. One queue gets at most a
// quarter of the batch's rows, and all of them together load about 1/64 of the memory budget.
func fullDueRange(turn queue.DueTurn, queues int, now, budget int64) checkpoint.DelayedRange {
	return checkpoint.DelayedRange{
		Queue:     turn.Queue.Num,
		From:      turn.From,
		Horizon:   now + timerLookahead.Milliseconds(),
		PurgedID:  turn.PurgedID,
		Rows:      timerBatchSize / max(queues, 4),
		Bytes:     budget / 64 / int64(queues),
		ReadBytes: skipBytes / int64(queues),
		Bodies:    true,
	}
}

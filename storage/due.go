package storage

import (
	"slices"

	"qserver/storage/checkpoint"
	"qserver/storage/queue"
)

// dueTurns is how many queues share one batch of due messages.
const dueTurns = 50

// runDue makes one batch of delayed messages ready, divided evenly among the queues that have due ones. If logFull is
// true, the batch is small, because messages that turn out to have expired need log space.
//
// more reports that the caller should run another batch at once. postponed reports that a queue got less than its
// share, for lack of capacity or because a read failed.
func (t *timekeeper) runDue(logFull bool) (more, postponed bool) {
	now := t.lockIndex()
	turns, ranges, postponed := t.planDueLocked(now, logFull)
	read := t.beginTreeReadLocked()
	t.unlockIndex()
	if len(turns) == 0 {
		return false, false
	}

	// Read the delayed messages that are only in the tree, without the lock.
	rows := make([][]queue.Row, len(turns))
	next := make([]queue.TimeKey, len(turns))
	for i := range turns {
		if !turns[i].Cold {
			continue
		}
		var err error
		rows[i], next[i], err = t.file.ReadDelayed(ranges[i])
		if err != nil {
			_ = t.noteCorruption(err)
			turns[i].Cold = false
			ranges[i].Rows = shortBatch
			postponed = true // the read is repeated after a pause
		}
	}

	// Under the lock, load the rows unless a checkpoint has outdated them, and make the due messages ready.
	t.runBackgroundBatch(func() {
		for i := range turns {
			if turns[i].Cold && read.validLocked(t.committer) {
				t.ix.FillDelayed(&turns[i], rows[i], next[i])
			}
			t.ix.MakeReady(turns[i].Queue, ranges[i].Rows)
		}
		t.checkPressureLocked()
	})

	// A queue that was slowed down is no reason to run the next batch at once.
	more = slices.ContainsFunc(ranges, func(r checkpoint.DelayedRange) bool { return r.Rows > shortBatch })
	return more, postponed
}

// planDueLocked chooses the queues whose due messages are made ready next. ranges[i] limits what is read for the queue
// of turns[i]. postponed reports that a queue gets less than its share, because memory or log space is short.
func (t *timekeeper) planDueLocked(now int64, logFull bool) (turns []queue.DueTurn, ranges []checkpoint.DelayedRange, postponed bool) {
	used, budget := t.ix.Bytes(), t.memoryBudgetLocked()
	checkpointDue := used > budget/8*5

	// Messages that came due cannot be evicted before a checkpoint has moved their rows. When memory runs short, the
	// queues that have plenty of ready messages are slowed down first.
	throttleAll := logFull || used > budget/8*7
	maxQueues := dueTurns
	if throttleAll {
		maxQueues = shortBatch
	}
	turns = t.ix.DueTurns(maxQueues)

	// Plan each queue's share. One queue gets at most a quarter of the batch's rows, and all of them together load
	// about 1/64 of the memory budget.
	ranges = make([]checkpoint.DelayedRange, len(turns))
	for i, turn := range turns {
		r := checkpoint.DelayedRange{
			Queue:     turn.Queue.Num,
			From:      turn.From,
			Horizon:   now + timesAhead.Milliseconds(),
			PurgedID:  turn.PurgedID,
			Rows:      timeBatch / max(len(turns), 4),
			Bytes:     budget / 64 / int64(len(turns)),
			ReadBytes: skipBytes / int64(len(turns)),
			Bodies:    true,
		}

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
		ranges[i] = r
	}
	return turns, ranges, postponed
}

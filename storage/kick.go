package storage

import (
	"runtime"

	"qserver/storage/checkpoint"
)

// kickCursor is where the last kick stopped. The tree keeps the kicked rows until a checkpoint, so the next kick
// continues after them, unless the lane may have gained a message.
type kickCursor struct {
	queue        uint32
	state        MessageState
	lastAddedLSN uint64 // LSN of the last record that may have added one
	resumeAt     checkpoint.SortKey
}

// emptyStepsPerCheckpoint is the number of steps that move nothing after which a kick runs a checkpoint.
const emptyStepsPerCheckpoint = 32

// Kick makes up to limit dead letters of the queue ready again, in the order in which they died. If there are none, it
// makes up to limit delayed messages ready. It returns how many it moved, or ErrNotFound if the queue does not exist.
// Other errors are as for Enqueue, or ErrPartial. It ignores the dead letters that have expired.
func (sess *Session) Kick(name []byte, limit int) (moved int, err error) {
	if err := sess.PrepareChange(); err != nil {
		return 0, err
	}

	sess.notifyWillBlock() // calls the session's OnWait hook, because a kick waits for the disk

	// Finish all pending writes, so that the queue's counts of dead and delayed messages are current.
	if err := sess.store.writeAndApplyStaged(); err != nil {
		return 0, err
	}

	plan, hasMessages, err := sess.store.planKick(name)
	if err != nil {
		return 0, err
	}
	if !hasMessages {
		return 0, nil
	}

	// The messages are read from disk, so run checkpoints until the newest of them is there.
	if err := sess.store.checkpointer.catchUpTo(plan.lastAddedLSN); err != nil {
		return 0, err
	}

	moved, plan.resumeAt, err = sess.kickFrom(name, plan.state, plan.resumeAt, limit)
	if err != nil {
		return moved, markPartial(moved > 0, err)
	}

	// The moved messages keep their old rows on disk for a while. Save the position, so that the next kick skips them.
	sess.store.indexMu.Lock()
	defer sess.store.indexMu.Unlock()
	sess.store.lastKick = plan
	return moved, nil
}

// planKick chooses which messages of the named queue Kick makes ready, and where it starts to read them. It chooses the
// dead letters if there are any, and otherwise the delayed messages. hasMessages is false if there are neither.
func (s *Store) planKick(name []byte) (plan kickCursor, hasMessages bool, err error) {
	s.indexMu.Lock()
	defer s.indexMu.Unlock()

	if err := s.checkAcceptsChangesLocked(); err != nil {
		return kickCursor{}, false, err
	}

	q := s.existingQueueLocked(name)
	if q == nil {
		return kickCursor{}, false, ErrNotFound
	}

	counts := q.Counts()
	dead := counts.Dead - counts.DeadExpired
	if dead+counts.Delayed == 0 {
		return kickCursor{}, false, nil
	}

	state := Dead
	if dead == 0 {
		state = Delayed
	}
	plan = kickCursor{queue: q.Num, state: state, lastAddedLSN: s.lastAddedLSNLocked(state)}

	// Continue where the previous kick stopped, unless a message may have been added to this state since then.
	previous := s.lastKick
	sameLane := previous.queue == plan.queue && previous.state == plan.state
	nothingAdded := previous.lastAddedLSN == plan.lastAddedLSN
	if sameLane && nothingAdded {
		plan.resumeAt = previous.resumeAt
	}
	return plan, true, nil
}

// lastAddedLSNLocked returns the LSN of the last record that may have put a message into state, which is Dead or
// Delayed. It considers only applied records, so that a checkpoint can reach the result.
func (s *Store) lastAddedLSNLocked(state MessageState) uint64 {
	if state == Dead {
		lsn, _ := s.ix.LastDeath()
		return lsn
	}
	return min(s.lastDelayLSN, s.applied.Load())
}

// kickFrom makes up to maxMessages of a queue's dead or delayed messages ready, as chosen by state. It reads them from
// disk in small steps, starting at cursor, and returns the position at which it stopped.
func (sess *Session) kickFrom(
	name []byte, state MessageState, cursor checkpoint.SortKey, maxMessages int,
) (moved int, next checkpoint.SortKey, err error) {
	allInState := newSelection(string(name), state, MessageFilter{}.ForRedrive(state))
	makeReady := bulkChange{selection: allInState, kind: Redrive, to: string(name)}

	emptySteps := 0
	for moved < maxMessages {
		if state == Delayed {
			cursor = sess.skipAlreadyDue(cursor) // those become ready without a kick
		}

		limit := min(maxMessages-moved, messagesPerStep)
		stepMoved, stepEnd, done, err := sess.runBulkStep(&makeReady, cursor, limit)
		cursor = stepEnd
		moved += stepMoved
		if err != nil {
			return moved, cursor, err
		}

		runtime.Gosched() // lets other clients run between the steps of a long kick
		if done {
			break
		}

		if stepMoved > 0 {
			continue
		}

		// The step found only stale rows, of messages that others have moved. A checkpoint removes those from disk.
		emptySteps++
		if emptySteps%emptyStepsPerCheckpoint == 0 {
			if _, err := sess.store.checkpointForSearch(name, lanes[state]); err != nil {
				return moved, cursor, err
			}
		}
	}
	return moved, cursor, nil
}

// skipAlreadyDue moves a cursor among the delayed messages, which are sorted by due time, past those that are due.
func (sess *Session) skipAlreadyDue(cursor checkpoint.SortKey) checkpoint.SortKey {
	dueMS := cursor.Order
	nowMS := uint64(sess.Now().UnixMilli())
	if dueMS <= nowMS {
		return checkpoint.SortKey{} // runBulkStep then starts at the first message that is not due yet
	}
	return cursor
}

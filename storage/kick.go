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
	resumeAt     checkpoint.Place
}

// emptyStepsPerCheckpoint is the number of steps that move nothing after which a kick runs a checkpoint.
const emptyStepsPerCheckpoint = 32

// Kick makes up to n dead letters of the queue ready again, in the order in which they died. If there are none, it
// makes up to n delayed messages ready. It returns how many it moved, or ErrNotFound if the queue does not exist. Other
// errors are as for Enqueue.
func (c *Session) Kick(name []byte, n int) (moved int, err error) {
	c.notifyWillBlock()

	// The plan rests on the queue's counters, which include only applied records.
	if err := c.s.writeAndApplyStaged(); err != nil {
		return 0, err
	}

	kick, ok, err := c.s.planKick(name)
	if err != nil {
		return 0, err
	}
	if !ok {
		return 0, nil
	}

	// The messages are looked up in the tree, so it needs every record that may have added one.
	if err := c.s.checkpointer.catchUpTo(kick.lastAddedLSN); err != nil {
		return 0, err
	}

	moved, kick.resumeAt, err = c.kickFrom(name, kick.state, kick.resumeAt, n)
	if err != nil {
		return moved, err
	}

	// The tree keeps the kicked rows until a checkpoint. Remember the position, so that the next kick can skip them.
	c.s.indexMu.Lock()
	defer c.s.indexMu.Unlock()
	c.s.lastKick = kick
	return moved, nil
}

// planKick returns where a kick of the named queue starts. ok is false if it has no dead or delayed messages.
func (s *Store) planKick(name []byte) (kick kickCursor, ok bool, err error) {
	s.indexMu.Lock()
	defer s.indexMu.Unlock()

	if err := s.checkAcceptsChangesLocked(); err != nil {
		return kick, false, err
	}
	q := s.existingQueueLocked(name)
	if q == nil {
		return kick, false, ErrNotFound
	}
	counts := q.Counts()
	if counts.Dead+counts.Delayed == 0 {
		return kick, false, nil
	}

	// Dead letters come first. lastAddedLSN is the last record that may have put a message into the chosen state.
	if counts.Dead != 0 {
		lastDeathLSN, _ := s.ix.LastDeath()
		kick = kickCursor{queue: q.Num, state: Dead, lastAddedLSN: lastDeathLSN}
	} else {
		// The last delay may not be applied yet, and a checkpoint can only take applied records.
		lastAppliedDelayLSN := min(s.lastDelayLSN, s.applied.Load())
		kick = kickCursor{queue: q.Num, state: Delayed, lastAddedLSN: lastAppliedDelayLSN}
	}

	// Continue where the previous kick stopped, if it had the same queue and state, and nothing has been added since.
	previous := s.lastKick
	if previous.queue == kick.queue && previous.state == kick.state && previous.lastAddedLSN == kick.lastAddedLSN {
		kick.resumeAt = previous.resumeAt
	}
	return kick, true, nil
}

// kickFrom makes up to n messages in this state ready, starting at cursor. It also returns where it has stopped.
func (c *Session) kickFrom(name []byte, state MessageState, cursor checkpoint.Place, n int) (moved int, next checkpoint.Place, err error) {
	change := bulkChange{selection: newSelection(string(name), state, MessageFilter{}), kind: Redrive, to: string(name)}
	stepsWithoutMove := 0 // steps that found only what others have moved already
	for moved < n {
		// For delayed messages, cursor.Order is a due time, and those that are due already need no kick. If the clock
		// has overtaken the cursor, clear it: without a cursor, a step starts at the first message that is not due yet.
		if change.state == Delayed && cursor.Order <= uint64(c.Now().UnixMilli()) {
			cursor = checkpoint.Place{}
		}

		limit := min(n-moved, messagesPerStep)
		stepMoved, stepEnd, done, err := c.runBulkStep(&change, cursor, limit)
		cursor = stepEnd
		if err != nil {
			return moved, cursor, err
		}
		runtime.Gosched() // lets other clients run between the steps of a long kick
		moved += stepMoved
		if done {
			break
		}
		if stepMoved > 0 {
			continue
		}

		// The tree still has the rows of messages that others have moved. If they keep turning up, run a checkpoint.
		stepsWithoutMove++
		if stepsWithoutMove%emptyStepsPerCheckpoint == 0 {
			if _, err := c.s.checkpointForSearch(name, lanes[change.state]); err != nil {
				return moved, cursor, err
			}
		}
	}
	return moved, cursor, nil
}

package storage

import (
	"runtime"

	"qserver/storage/checkpoint"
)

// kickCursor is where the last kick stopped. The tree keeps the kicked rows until a checkpoint, so the next kick
// continues after them, unless the lane may have gained a message.
type kickCursor struct {
	queue uint32
	state MessageState
	until uint64 // LSN of the last record that may have added one
	at    checkpoint.Place
}

// emptySteps is the number of steps that move nothing after which a kick runs a checkpoint.
const emptySteps = 32

// Kick makes up to n dead letters of the queue ready again, in the order in which they died. If there are none, it
// makes up to n delayed messages ready. It returns how many it moved, or ErrNotFound if the queue does not exist. Other
// errors are as for Enqueue.
func (c *Session) Kick(name []byte, n int) (moved int, err error) {
	c.beforeBlocking()
	if err := c.s.awaitStaged(); err != nil {
		return 0, err
	}

	c.s.mu.Lock()
	refused := c.s.checkAcceptsChangesLocked()
	q := c.s.ix.Created(name)
	lastAddLSN, _ := c.s.ix.LastDeath()
	previous := c.s.lastKick
	lastDelayLSN := min(c.s.lastDelayLSN, c.s.applied.Load())
	var queueNum uint32
	var dead, delayed int64
	if q != nil {
		counts := q.Counts()
		queueNum = q.Num
		dead = counts.Dead
		delayed = counts.Delayed
	}
	c.s.mu.Unlock()

	if refused != nil {
		return 0, refused
	}
	if q == nil {
		return 0, ErrNotFound
	}
	if dead+delayed == 0 {
		return 0, nil
	}

	mv := move{selection: newSelection(string(name), Dead, MessageFilter{}), to: string(name)}
	if dead == 0 {
		mv.state, lastAddLSN = Delayed, lastDelayLSN
	}

	// Later records have added nothing to the chosen lane, so the tree does not need them.
	if err := c.s.checkpointer.catchUpTo(lastAddLSN); err != nil {
		return 0, err
	}

	// Continue where the previous kick stopped, if it was in the same lane and nothing has been added since.
	var cursor checkpoint.Place
	if previous == (kickCursor{queueNum, mv.state, lastAddLSN, previous.at}) {
		cursor = previous.at
	}

	stepsWithoutMove := 0 // steps that found only what others have moved already
	for done := false; !done && moved < n; {
		if mv.state == Delayed && cursor.Order <= uint64(c.Now().UnixMilli()) {
			cursor = checkpoint.Place{} // starts after the rows that are due
		}

		var stepMoved int
		if stepMoved, cursor, done, err = c.moveBatch(&mv, cursor, min(n-moved, moveStep)); err != nil {
			return moved, err
		}
		runtime.Gosched()
		moved += stepMoved
		if stepMoved > 0 {
			continue
		}

		stepsWithoutMove++
		if stepsWithoutMove%emptySteps == 0 && !done {
			if _, err = c.s.checkpointForSearch(name, lanes[mv.state]); err != nil { // removes the moved rows from this lane
				return moved, err
			}
		}
	}

	c.s.mu.Lock()
	defer c.s.mu.Unlock()
	c.s.lastKick = kickCursor{queueNum, mv.state, lastAddLSN, cursor}
	return moved, nil
}

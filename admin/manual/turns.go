package manual

import (
	"context"
	"time"
)

// turns runs one function at a time. It limits the CPU time and memory that clients without a login can use.
type turns struct {
	waiting chan struct{} // has an element for each caller, including the one whose turn it is
	running chan struct{} // full during a turn and its pause
	pause   time.Duration
}

func newTurns(maxWaiting int, pause time.Duration) *turns {
	return &turns{waiting: make(chan struct{}, maxWaiting), running: make(chan struct{}, 1), pause: pause}
}

// run calls work in its turn. It returns false instead if too many callers wait, or if ctx ends first.
func (t *turns) run(ctx context.Context, work func()) bool {
	select {
	case t.waiting <- struct{}{}:
		defer func() { <-t.waiting }()
	default:
		return false
	}

	select {
	case t.running <- struct{}{}:
		defer time.AfterFunc(t.pause, func() { <-t.running })
	case <-ctx.Done():
		return false
	}

	work()
	return true
}

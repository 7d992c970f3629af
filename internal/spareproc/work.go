package spareproc

import (
	"context"
	"sync/atomic"
)

// CPU time alone does not show that the server has work. Where system calls are expensive, as under gVisor, merely
// occupying the spare exceeds minLoad, and so would never stop. The server therefore also counts its work.

// minWork is the least work per period that justifies the spare. With less, the naps would wake the process more often than its clients do.
const minWork = int32(period / napTime)

var (
	workCount  atomic.Int32             // stops counting at minWork, so that busy threads only read it
	enoughWork = make(chan struct{}, 1) // signals that workCount has reached minWork
)

// NoteWork counts a client's command or a write to the log. When the count reaches minWork, it wakes Run, which sleeps
// while the server is idle. It never blocks.
func NoteWork() {
	// Stop counting at minWork, so that busy threads only read the counter and do not contend for it.
	if workCount.Load() >= minWork {
		return
	}

	if workCount.Add(1) == minWork {
		select {
		case enoughWork <- struct{}{}:
		default: // a signal is already pending
		}
	}
}

// takeWork resets the work count, and reports whether it had reached minWork.
func takeWork() bool { return workCount.Swap(0) >= minWork }

// awaitWork sleeps until NoteWork has counted minWork commands or log writes, which means that the server is no longer
// idle. It returns false once ctx has ended.
func awaitWork(ctx context.Context) bool {
	for ctx.Err() == nil && workCount.Load() < minWork {
		select {
		case <-ctx.Done():
		case <-enoughWork:
		}
	}

	return ctx.Err() == nil
}

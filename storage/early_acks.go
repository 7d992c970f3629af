package storage

import (
	"context"
	"time"
)

// acksEarly reports whether an ack is confirmed to its client as soon as it is staged. A majority has it a few
// milliseconds later, so a few messages are delivered again after the loss of a leader. It may be called with or
// without the index lock.
func (cm *committer) acksEarly() bool { return cm.opts.Consensus != nil && cm.opts.Sync != SyncAlways }

// maxAckDelay is how long an early ack waits to share another record's commit, before it gets a commit of its own.
const maxAckDelay = 2 * time.Millisecond

// ackTimer times the oldest early ack that is in no commit yet. Its methods need the index lock.
type ackTimer struct {
	due     *time.Timer // fires when that ack has waited for maxAckDelay
	pending bool        // there is such an ack
}

// newAckTimer returns a stopped timer.
func newAckTimer() ackTimer {
	due := time.NewTimer(time.Hour) // any duration will do, since start resets it
	due.Stop()
	return ackTimer{due: due}
}

// start starts the timer for a newly staged ack, unless it is already running for an earlier one.
func (a *ackTimer) start() {
	if !a.pending {
		a.pending = true
		a.due.Reset(maxAckDelay)
	}
}

// restart gives the acks that were staged during a commit their full delay again, once that commit ends. Otherwise a
// steady stream of acks would cause commits back to back, each of which costs every node an fsync.
func (a *ackTimer) restart() {
	if a.pending {
		a.due.Reset(maxAckDelay)
	}
}

// stop cancels the timer. Call it when a commit takes all staged records, which leaves no ack waiting.
func (a *ackTimer) stop() {
	if a.pending {
		a.pending = false
		a.due.Stop()
	}
}

// ackLoop makes sure that acks are replicated even though their clients have not waited for that (see acksEarly). Such
// an ack usually joins the commit of another record. If none comes within maxAckDelay, ackLoop starts one. It runs
// until ctx ends or the log fails.
func (cm *committer) ackLoop(ctx context.Context) {
	// No client waits for these commits, so they may be delayed until more records can share them.
	waiter := commitWaiter{acceptsCommitDelay: true, wake: make(chan struct{}, 1)}
	for {
		select {
		case <-ctx.Done():
			return
		case <-cm.failed:
			return
		case <-cm.earlyAckTimer.due.C:
		}

		if err := cm.writeAndApplyStagedAs(&waiter); err != nil {
			return
		}

		// Acks that arrived during this commit get the full delay, or a steady stream would cause commits back to back.
		cm.indexMu.Lock()
		cm.earlyAckTimer.restart()
		cm.indexMu.Unlock()
	}
}

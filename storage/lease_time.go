package storage

import (
	"sync/atomic"
	"time"
)

const (
	// stallAfter is how much of a stall counts against leases. Because that much always does, leases expire on the
	// slowest machine.
	stallAfter = 3 * leaseLogEvery

	stallLoggedFrom = 5 * time.Second

	// stallAftermath is how long the server may need for the requests that have arrived during a stall.
	stallAftermath = 2 * time.Second
)

// leaseTime is the clock on which leases run: monotonic time minus the stalls, during which workers could not extend
// their leases. The index lock guards it. There are two kinds of stall:
//
//   - The process does not run, as in a paused VM. leaseLoop locks the index every leaseLogEvery, so a longer gap
//     reveals that.
//   - A write or fsync of the log hangs, or a leader waits for its majority. A worker that awaits its reply sends no
//     further extension.
//
// Every lockIndex advances it, so it does not matter whether a request or a timer is the first to run after a stall.
type leaseTime struct {
	now           time.Duration
	lastMono      time.Duration // the latest monotonic time
	skipped       time.Duration // stalls since the last housekeeping
	pausesOnStall bool          // leaseLoop is awake; otherwise a gap only means that the store is idle

	writeStallsAt, syncStallsAt time.Duration // monotonic: when the write or fsync in progress becomes a stall; 0: there is none

	aftermathEndsAt atomic.Int64 // monotonic: see Store.StalledRecently, which reads it without the lock
}

// StalledRecently reports whether the process or its log has stalled within the last two seconds, so that clients may
// have given up on the requests that are served now. It never blocks.
func (s *Store) StalledRecently() bool {
	return time.Since(s.start) < time.Duration(s.leaseClock.aftermathEndsAt.Load())
}

// stallDeadline returns the monotonic time at which a wait that begins now becomes a stall.
func (t *leaseTime) stallDeadline() time.Duration { return t.lastMono + stallAfter }

// runsUntil returns the monotonic time at which the lease time stops, or has stopped, unless the store makes progress.
func (t *leaseTime) runsUntil() time.Duration {
	until := t.stallDeadline()

	// A write or fsync that is in progress may stall sooner. 0 means that there is none.
	if t.writeStallsAt != 0 {
		until = min(until, t.writeStallsAt)
	}
	if t.syncStallsAt != 0 {
		until = min(until, t.syncStallsAt)
	}

	return until
}

// advance moves the lease clock forward to the monotonic time mono, and returns its reading. The clock pauses while the
// store stalls, so that workers do not lose their leases. It never goes back, although callers read mono before they
// get the lock.
func (t *leaseTime) advance(mono time.Duration) time.Duration {
	if mono <= t.lastMono {
		return t.now
	}

	runUpTo := mono
	stallsAt := t.runsUntil()
	if t.pausesOnStall {
		runUpTo = min(mono, max(t.lastMono, stallsAt))
	} else {
		stallsAt += housekeepEvery // only the timekeeper locks the index of an idle store
	}

	if mono > stallsAt {
		t.aftermathEndsAt.Store(int64(mono + stallAftermath))
	}

	t.now += runUpTo - t.lastMono
	t.skipped += mono - runUpTo
	t.lastMono = mono
	return t.now
}

// stalled reports whether a write or fsync has stopped the lease time.
func (t *leaseTime) stalled() bool { return t.runsUntil() <= t.lastMono }

// takeSkipped returns and resets the total duration of past stalls. During a stall it returns 0, so that the stall is
// reported whole once it ends.
func (t *leaseTime) takeSkipped() time.Duration {
	if t.stalled() {
		return 0
	}

	skipped := t.skipped
	t.skipped = 0
	return skipped
}

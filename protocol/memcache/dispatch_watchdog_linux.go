//go:build !portable

package memcache

import "time"

// watch checks periodically that no connection is holding up the event loop. It runs in its own goroutine, until the
// loop is idle or closed.
func (d *dispatcher) watch() {
	period := maxTimePerConn

	// The crowd loop blocks in fsync, and the Go runtime can take a whole further period to replace a blocked thread.
	// Check that loop twice as often to make up for some of the delay.
	if d.isCrowdLoop() {
		period /= 2
	}

	watchdog := loopWatchdog{lastServed: notSampledYet}
	for {
		now := time.Now()
		wakeAt := now.Round(period).Add(period) // aligned, so that all watchdogs share one wake-up
		select {
		case <-time.After(wakeAt.Sub(now)):
		case <-d.closing:
			return
		}

		if keepWatching := watchdog.checkLoop(d); !keepWatching {
			return
		}
	}
}

// maxIdlePeriods is the number of periods in a row without a newly served connection after which watch may exit.
const maxIdlePeriods = 3

// notSampledYet differs from every count of served connections, so the first check sees progress.
const notSampledYet = -1

// loopWatchdog is what watch remembers from one period to the next.
type loopWatchdog struct {
	lastServed  int // dispatcher.served at the last check, or notSampledYet
	idlePeriods int // checks since that changed
	load        saturation
}

// checkLoop checks the event loop at the end of a watchdog period. If one connection has occupied the loop for the
// whole period, it starts a new goroutine for the loop. It also sets loop.saturated if the loop never gets to sleep. It
// returns false once there is nothing left to watch.
func (w *loopWatchdog) checkLoop(loop *dispatcher) (keepWatching bool) {
	loop.mu.Lock()
	defer loop.mu.Unlock()

	progressed := w.recordServed(loop.served)
	if !progressed && loop.serving { // stuck on the same connection, so hand the loop to a new goroutine
		// A stalled fsync does not mean that writes stall. Sending them to the syncer would make acks wait for it.
		if !loop.isInSyncLocked() {
			loop.recentlyStalled.Store(true)
		}
		loop.handOffLoopLocked()
	}

	// The connections leave the crowd loop once it is saturated. Its idleness must not bring them back at once.
	awake := !loop.polling
	saturated := w.load.sample(awake)
	vacated := saturated && loop.isCrowdLoop()

	// Keep watching while this round has work left, because only the next round would start another watchdog.
	workLeft := len(loop.ready)+len(loop.awaitingReply)+len(loop.unsynced) > 0
	recentlyActive := w.idlePeriods < maxIdlePeriods
	loop.watching = (recentlyActive || workLeft || vacated) && !loop.closed

	loop.saturated.Store(saturated && loop.watching)
	return loop.watching
}

// recordServed records the loop's count of served connections, and reports whether it has changed in this period.
func (w *loopWatchdog) recordServed(served int) (progressed bool) {
	if served == w.lastServed {
		w.idlePeriods++
		return false
	}

	w.lastServed = served
	w.idlePeriods = 0
	return true
}

// saturation finds out whether a dispatcher never sleeps. Its CPU time does not show that if it waits for a core or for
// the disk.
type saturation struct{ awakeStreak, saturatedSamplesLeft int }

// saturatedAfter is the number of samples in a row that must find the dispatcher awake. Only tests change it.
var saturatedAfter = 16

const saturatedFor = 250 // samples for which it then counts as saturated

// sample records whether the dispatcher is awake now, and reports whether it counts as saturated. It does once
// saturatedAfter samples in a row have found it awake, and remains so for saturatedFor samples.
func (s *saturation) sample(awake bool) (saturated bool) {
	if awake {
		s.awakeStreak++
	} else {
		s.awakeStreak = 0
	}

	s.saturatedSamplesLeft = max(s.saturatedSamplesLeft-1, 0)
	if s.awakeStreak >= saturatedAfter {
		s.saturatedSamplesLeft = saturatedFor
	}
	return s.saturatedSamplesLeft > 0
}

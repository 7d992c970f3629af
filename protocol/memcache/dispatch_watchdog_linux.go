//go:build !portable

package memcache

import "time"

// watch is the dispatcher's watchdog goroutine. If one connection has occupied the event loop for a whole period, it
// starts a new goroutine for the loop. It also sets d.saturated if the loop never gets to sleep. It exits after three
// idle periods, and startRound restarts it.
func (d *dispatcher) watch() {
	period := maxTurn

	// Check the producers' dedicated loop more often. It runs fsyncs itself, and the runtime may need another 20 ms to
	// replace a thread that is in one.
	if d.crowd != nil {
		period /= 2
	}

	var load saturation
	lastServed, idlePeriods := -1, 0
	for {
		now := time.Now()
		wakeAt := now.Round(period).Add(period) // aligned, so that all watchdogs share one wake-up
		time.Sleep(wakeAt.Sub(now))

		d.mu.Lock()
		if d.served != lastServed {
			lastServed = d.served
			idlePeriods = 0
		} else {
			idlePeriods++
			if d.serving { // stuck on the same connection, so hand the loop to a new goroutine
				d.turnOverran.Store(true)
				d.passTurnLocked()
			}
		}

		// Keep watching while this round has work left, because only the next round would start another watchdog.
		workLeft := len(d.ready)+len(d.awaitingReply)+len(d.unsynced) > 0
		active := idlePeriods < 3 || workLeft
		keepWatching := active && !d.closed
		d.watching = keepWatching

		awake := !d.polling
		saturated := load.sample(awake)
		d.saturated.Store(saturated && keepWatching)
		d.mu.Unlock()

		if !keepWatching {
			return
		}
	}
}

// saturation finds out whether a dispatcher never sleeps. Its CPU time does not show that if it waits for a core or for
// the disk.
type saturation struct{ awake, left int }

const (
	saturatedAfter = 16  // samples in a row that find it awake
	saturatedFor   = 250 // samples for which it then counts as saturated
)

// sample records whether the dispatcher is awake now, and reports whether it counts as saturated.
func (s *saturation) sample(awake bool) (saturated bool) {
	s.awake++
	if !awake {
		s.awake = 0
	}
	s.left = max(s.left-1, 0)
	if s.awake >= saturatedAfter {
		s.left = saturatedFor
	}
	return s.left > 0
}

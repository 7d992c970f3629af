package testmode

import "runtime"

// SerializeTimers keeps the race detector from crashing in a package whose synctest bubbles use timers that have already
// expired, as Raft does. Call it from TestMain. It does nothing without the race detector. Do not override it with -cpu.
//
// In Go 1.27, all timers of a bubble share one detector context (timer.unlockAndRun in runtime/time.go). An expired timer fires
// on the thread that starts or reads it, and two threads corrupt that context. With one processor, timers fire one at a time.
// Races are still found, because the detector looks for missing synchronization, not for simultaneous accesses.
func SerializeTimers() {
	if Race {
		runtime.GOMAXPROCS(1)
	}
}

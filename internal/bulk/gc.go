package bulk

import (
	"math"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"sync"
	"sync/atomic"
)

// Large is the size from which a copy inside a library is worth PostponeGC.
const Large = 8 << 20

// slack is what the rest of the process may allocate while garbage collection is postponed.
const slack = 64 << 20

// postponed is the state shared by overlapping calls of PostponeGC.
var postponed struct {
	sync.Mutex
	activeCopies   int
	savedGCPercent int   // the GC percentage to restore
	savedLimit     int64 // the memory limit to restore
	temporaryLimit int64 // the memory limit in effect meanwhile
}

var enabled atomic.Bool

// EnablePostponeGC sets whether PostponeGC has any effect, and returns the previous setting. It is off by default: the
// garbage collector's settings belong to the program, so only package main may call this.
func EnablePostponeGC(on bool) (was bool) { return enabled.Swap(on) }

// PostponeGC keeps the garbage collector from running during a large copy that cannot be split into chunks, such as one
// inside a library. A collection would stop all goroutines until that copy ends.
//
// It runs one collection, and then turns the collector off until resume is called. As a safeguard, a temporary memory
// limit can still trigger a collection. That limit leaves room for at least size more bytes.
//
// PostponeGC does nothing without EnablePostponeGC. It is safe for concurrent use. Call resume exactly once.
func PostponeGC(size int64) (resume func()) {
	if !enabled.Load() {
		return func() {}
	}
	runtime.GC()

	state := &postponed
	state.Lock()
	defer state.Unlock()

	state.activeCopies++
	if state.activeCopies > 1 { // already postponed, so only make room for this copy
		state.temporaryLimit += size
		debug.SetMemoryLimit(state.temporaryLimit)
		return resumeGC
	}

	const (
		queryOnly = -1
		noLimit   = math.MaxInt64
		gcOff     = -1
	)

	// Turn the collector off, so that only the memory limit triggers it. Save both settings for resumeGC.
	state.temporaryLimit = memoryInUse() + slack + size
	state.savedLimit = debug.SetMemoryLimit(queryOnly)
	if state.savedLimit != noLimit {
		// A lower limit would cause collections instead of postponing them.
		state.temporaryLimit = max(state.temporaryLimit, state.savedLimit)
	}

	debug.SetMemoryLimit(state.temporaryLimit)
	state.savedGCPercent = debug.SetGCPercent(gcOff) // waits for a collection in progress
	return resumeGC
}

// resumeGC ends one call of PostponeGC. The last of several overlapping calls restores the collector's settings.
func resumeGC() {
	state := &postponed
	state.Lock()
	defer state.Unlock()

	state.activeCopies--
	if state.activeCopies > 0 {
		return
	}

	debug.SetGCPercent(state.savedGCPercent)

	const queryOnly = -1
	currentLimit := debug.SetMemoryLimit(queryOnly)
	if currentLimit == state.temporaryLimit { // otherwise the program has set a new limit
		debug.SetMemoryLimit(state.savedLimit)
	}
}

// UnlessPostponed calls stopWorld, a function that stops all goroutines, unless PostponeGC is in effect. In that case
// stopWorld would pause the process until the large copy ends. stopWorld runs under the lock of postponed, so it must
// not call PostponeGC, SetMemoryLimit or UnlessPostponed.
func UnlessPostponed(stopWorld func()) {
	state := &postponed
	state.Lock()
	defer state.Unlock()

	if state.activeCopies == 0 {
		stopWorld()
	}
}

// SetMemoryLimit sets the runtime's soft memory limit, and returns the previous one. While PostponeGC holds off garbage
// collection for a large copy, a lower limit could trigger a collection, so it applies only after the last such copy.
func SetMemoryLimit(limit int64) (previous int64) {
	state := &postponed
	state.Lock()
	defer state.Unlock()

	if state.activeCopies == 0 {
		return debug.SetMemoryLimit(limit)
	}

	previous = state.savedLimit
	state.savedLimit = limit // resumeGC applies it
	state.temporaryLimit = max(state.temporaryLimit, limit)
	debug.SetMemoryLimit(state.temporaryLimit)
	return previous
}

// memoryInUse returns the amount that the runtime compares with its memory limit.
func memoryInUse() int64 {
	samples := []metrics.Sample{
		{Name: "/memory/classes/total:bytes"},
		{Name: "/memory/classes/heap/released:bytes"},
	}
	metrics.Read(samples)

	total := samples[0].Value.Uint64()
	released := samples[1].Value.Uint64()
	return int64(total - released)
}

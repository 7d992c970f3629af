package spareproc

import (
	"runtime"
	"sync/atomic"
	"time"
)

// A StandIn is an event loop that waits in short system calls, and so keeps its processor occupied. While it has steady
// work, it calms the monitor as the spare would, and Run removes the spare. One goroutine at a time may use it.
type StandIn struct{ lastYield time.Time }

// yieldInterval leaves a margin for the wait that follows: the monitor preempts a goroutine after 10 ms.
const yieldInterval = 7 * time.Millisecond

// The number of yields per period shows how steady the work is. With few, many waits are so long that the monitor takes
// the processor. The two limits keep the spare from flapping.
const (
	mostYields    = int32(period / yieldInterval)
	yieldsToStart = mostYields * 3 / 4
	yieldsToStay  = mostYields / 2
)

var yieldCount atomic.Int32

// BeforeBlocking must precede each wait while the loop stands in. It may yield, so the caller must hold no lock.
func (s *StandIn) BeforeBlocking() {
	now := time.Now()
	if now.Sub(s.lastYield) < yieldInterval {
		return
	}

	s.lastYield = now
	yieldCount.Add(1)
	runtime.Gosched() // or the monitor would preempt this goroutine, and poll quickly again
}

// takeStandIn reports whether a StandIn has had steady work since the last call, whose result is wasSteady.
func takeStandIn(wasSteady bool) bool {
	yields := yieldCount.Swap(0)
	return yields >= yieldsToStart || wasSteady && yields >= yieldsToStay
}

package testmode

import (
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// Under the race detector, SerializeTimers must leave one processor, or the expired timers below crash the process. Once Go survives
// them on several processors, the function can be removed.
func TestExpiredTimersInBubble(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(4))
	SerializeTimers()
	if n := runtime.GOMAXPROCS(0); (n == 1) != Race {
		t.Fatalf("GOMAXPROCS is %d, want 1 exactly if the race detector is on (%v)", n, Race)
	}
	synctest.Test(t, func(*testing.T) {
		var wg sync.WaitGroup
		for range 8 {
			wg.Go(func() {
				for range 20_000 {
					<-time.After(0)
				}
			})
		}
		wg.Wait()
	})
}

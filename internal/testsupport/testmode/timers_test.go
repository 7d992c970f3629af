package testmode

import (
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// Without SerializeTimers, this test crashes the race detector. Once Go no longer does that, the function can be removed.
func TestExpiredTimersInBubble(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(4))
	SerializeTimers()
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

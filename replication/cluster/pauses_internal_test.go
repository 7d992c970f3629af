package cluster

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestPauseIsReportedOnlyDuringItsAftermath(t *testing.T) {
	for gap, isPause := range map[time.Duration]bool{time.Second: false, 1100 * time.Millisecond: true} {
		synctest.Test(t, func(t *testing.T) {
			var watch pauseWatch
			if watch.check() {
				t.Error("got a pause at the start, want none")
			}

			time.Sleep(gap)
			for since := time.Duration(0); since < 10*time.Second; since += tickInterval {
				if got, want := watch.check(), isPause && since < 5*time.Second; got != want {
					t.Errorf("%v after a gap of %v: got %t, want %t", since, gap, got, want)
				}
				time.Sleep(tickInterval)
			}
		})
	}
}

package main

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestStealTimeIsReported(t *testing.T) {
	for burst, want := range map[int]string{40: "", 120: "steal time was 6% of the run, and 60% of its worst second"} {
		synctest.Test(t, func(t *testing.T) {
			e, began := &env{idleCheckTime: time.Second}, time.Now()
			stop := e.watchSteal(func() cpuTimes {
				seconds, steal := int(time.Since(began).Seconds()), 0
				if seconds >= 4 {
					steal = burst
				}
				return parseCPUTimes(fmt.Sprintf("cpu  %d 0 7 900 3 0 1 %d 0 0\ncpu0 1 2 3\n", 200*seconds-steal, 500+steal))
			})
			time.Sleep(10500 * time.Millisecond)
			stop()
			if got := strings.Join(e.Notes, "\n"); got != want {
				t.Errorf("%d stolen ticks: note %q, want %q", burst, got, want)
			}
		})
	}
}

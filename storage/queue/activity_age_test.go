package queue

import (
	"math"
	"testing"
	"time"
)

func TestWaitTimesOfAnOldQueue(t *testing.T) {
	use := &consumers{times: new(Times)}
	r := &Reservation{Msg: &Message{queue: &Queue{consumers: use}}}
	use.Gets = math.MaxUint32
	use.times.Wait.Buckets[0] = math.MaxUint32 - 10
	for range 10 {
		use.times.Wait.Add(time.Hour)
	}

	for range 12 {
		new(statistics).countReserved(r, 0, 0)
	}
	if got := use.times.Wait.Quantile(0.5); got > time.Millisecond {
		t.Errorf("10 of 2^32 jobs had to wait, and the median is %v, want about 0", got)
	}
}

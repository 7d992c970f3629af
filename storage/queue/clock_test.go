package queue_test

import (
	"testing"
	"time"

	"qserver/storage/queue"
)

// Delays, TTLs and dedup windows follow the wall clock, and leases the monotonic one, as docs/queues.md says.
func TestWallClockSteps(t *testing.T) {
	for _, tt := range []struct {
		name               string
		step, elapsed      time.Duration
		timesUp, leaseEnds bool
	}{
		{"no step", 0, 2 * time.Minute, true, true},
		{"forward", 200 * time.Second, 0, true, false},
		{"back", -time.Minute, 2 * time.Minute, false, true},
		{"back, and caught up", -time.Minute, 3 * time.Minute, true, true},
	} {
		b := newBench(t)
		delayed := b.putUntil("delayed", 2*time.Minute, 0)
		b.putUntil("expiring", 0, 2*time.Minute)
		b.apply(b.ix.ProposeEnqueue(delayed.Queue(), &queue.Message{Enqueued: b.now}, []byte("id"), delayed.Due))
		b.put("leased", "x", 0)
		leased := b.take("leased", new(queue.Holder), queue.ReserveOpts{Lease: 2 * time.Minute}).Msg

		b.ix.Tick(delayed.Enqueued+(tt.step+tt.elapsed).Milliseconds(), b.ix.Mono()+tt.elapsed)
		b.makeDueReady()
		b.ix.Expire(10)
		b.ix.Lapse(10)
		got := [...]bool{delayed.State() == queue.Ready, len(b.ix.TakeExpired()) == 1, !b.ix.DuplicateInMemory(queue.HashDedup(delayed.Queue().Name, []byte("id"))), leased.State() == queue.Ready}
		if want := [...]bool{tt.timesUp, tt.timesUp, tt.timesUp, tt.leaseEnds}; got != want {
			t.Errorf("%s: delay, TTL, dedup window and lease have ended: %v, want %v", tt.name, got, want)
		}
	}
}

package queue_test

import (
	"math"
	"testing"
	"time"

	"qserver/storage/queue"
	"qserver/storage/settings"
)

func TestAttemptCountDoesNotWrap(t *testing.T) {
	b := newBench(t)
	b.put("q", "job", 0)
	var h queue.Holder
	r := b.take("q", &h, queue.ReserveOpts{})
	r.Msg.Deliveries = math.MaxUint32 - 2

	for i := range 4 {
		if i%2 == 0 {
			b.release(r)
		} else {
			b.apply(b.ix.ProposeReplace(r, []byte("job"), 0, 0, 0))
		}
		r = b.take("q", &h, queue.ReserveOpts{})
		if got, want := r.Earlier(), uint32(math.MaxUint32-1); got != want {
			t.Fatalf("after %d more attempts, the count is %d, want %d", i+1, got, want)
		}
	}
}

func TestQueueUsedUnderAFastClockIsRemoved(t *testing.T) {
	b := newBench(t)
	b.ix.Tick(b.now+(365*24*time.Hour).Milliseconds(), time.Duration(b.now)*time.Millisecond)
	b.put("q", "job", 0)
	b.apply(b.ix.ProposeAck(b.take("q", new(queue.Holder), queue.ReserveOpts{})))

	for hours, want := range []int{0, 1} {
		b.tick(time.Duration(hours) * time.Hour)
		if got := len(b.ix.ProposeForget(b.now-600_000, 10)); got != want {
			t.Errorf("%d hours after the clock's correction, %d queues are removed, want %d", hours, got, want)
		}
	}
}

func TestPauseOutlastsAnUntrustedClock(t *testing.T) {
	b := newBench(t)
	_, create, _ := b.ix.ProposeCreate([]byte("q"))
	b.apply(create)
	pause := settings.Values{Has: settings.HasPause, Pause: settings.Pause{Reserve: true, Until: b.now + 1000}}
	b.apply(b.ix.ProposeSettings(settings.Scope{Name: "q"}, pause))
	b.apply(b.ix.ProposeSettings(settings.Scope{Name: "p", Prefix: true}, pause))
	b.tick(time.Hour)

	for i, want := range []int{0, 2} {
		b.ix.SuspendExpiry(i == 0)
		if got := len(b.ix.ProposeForget(b.now-600_000, 10)); got != want {
			t.Errorf("expiry suspended: %v; %d pauses are removed, want %d", i == 0, got, want)
		}
	}
}

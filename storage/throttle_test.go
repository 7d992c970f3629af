package storage

import (
	"testing"
	"testing/synctest"
	"time"

	"qserver/internal/wallclock"
	"qserver/storage/datadir"
	"qserver/storage/queue"
	"qserver/storage/replica"
)

func TestThrottleGrowsWithMemory(t *testing.T) {
	a := newAdmission("", &Options{Memory: 64 << 20})
	a.setCheckpointerRunning(true)
	delayAt := func(percent int64) time.Duration {
		a.wake()
		a.memoryUsed.Store(64 << 20 * percent / 100)
		delay, _ := a.chargeBurst(recordsPerThrottleCheck, time.Hour)
		return delay
	}
	if first, last := delayAt(75), delayAt(200); first != 0 || last != maxThrottle {
		t.Errorf("the delay ranges from %v to %v", first, last)
	}
	for percent := int64(75); percent < 100; percent++ {
		if delayAt(percent) >= delayAt(percent+1) {
			t.Errorf("the delay does not grow at %d%%", percent)
		}
	}
	alone := delayAt(90)
	if second, _ := a.chargeBurst(recordsPerThrottleCheck, time.Hour); second != 2*alone {
		t.Errorf("two sessions wait %v and %v", alone, second)
	}
	if a.checkpointFailed.Store(true); delayAt(99) != 0 {
		t.Error("a session waits for a checkpoint that fails")
	}
}

func TestThrottleDelaysOnlyItsCause(t *testing.T) {
	enqueue := func(b *backlog) error { _, err := b.c.Enqueue(b.name, PutRequest{}); return err }
	get := func(b *backlog) error { _, _, err := b.c.Reserve(b.name, ReserveOptions{}); return err }
	for _, tt := range []struct {
		name       string
		request    func(*backlog) error
		records    int64
		age        time.Duration
		acks, want bool
	}{
		{"fast producer", enqueue, 1001, time.Second, false, true},
		{"slow producer", enqueue, 1000, time.Second, false, false},
		{"large batch in a new session", enqueue, recordsPerThrottleCheck, 0, false, true},
		{"small batch in a new session", enqueue, recordsPerThrottleCheck - 1, 0, false, false},
		{"fast worker beside producers", get, 1001, time.Second, false, false},
		{"fast worker whose acks fill memory", get, 1001, time.Second, true, true},
		{"slow worker", get, 1000, time.Second, true, false},
		{"slow worker that enqueues after many acks", enqueue, 1200, 2 * time.Minute, false, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newBacklog(t, Options{})
				b.put(1, inAnHour)
				time.Sleep(time.Minute) // a new session has saved nothing from this time
				b.c = b.NewSession()
				time.Sleep(tt.age)
				b.c.burst.recordsSinceCheck = tt.records
				a, waited := b.admission, false
				a.setCheckpointerRunning(true)
				a.memoryUsed.Store(a.memoryLimit.Load() - 1)
				if tt.acks {
					a.staleBytes.Store(a.memoryLimit.Load() / 2)
				}
				var meanwhile int64
				b.c.OnWait = func() { waited, meanwhile = true, max(meanwhile, a.throttled.Load()) }
				if b.must(tt.request(b)); waited != tt.want {
					t.Errorf("waited: %v", waited)
				}
				if st := b.Stats(); (meanwhile == 1) != tt.want || st.ThrottleDelays != meanwhile || st.Throttled != 0 {
					t.Errorf("%d delays; %d throttled meanwhile, %d afterwards", st.ThrottleDelays, meanwhile, st.Throttled)
				}
			})
		})
	}
}

func TestIdleSessionSavesOneSecondOfAllowance(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBacklog(t, Options{})
		time.Sleep(time.Hour)
		a, waited := b.admission, false
		a.setCheckpointerRunning(true)
		a.memoryUsed.Store(a.memoryLimit.Load() - 1)
		b.c.OnWait = func() { waited = true }
		records := 0
		for ; !waited && records < 2000; records++ {
			b.c.burst.recordsSinceCheck++
			b.c.throttle()
		}
		if records < 1000 || records > 1000+2*recordsPerThrottleCheck {
			t.Errorf("throttled after %d records", records)
		}
	})
}

// soleVoter is a cluster that agrees to everything at once.
type soleVoter struct{ Consensus }

func (soleVoter) Clock() *wallclock.Clock          { return new(wallclock.Clock) }
func (soleVoter) InCluster() bool                  { return true }
func (soleVoter) VerifyStore(datadir.Extent) error { return nil }
func (soleVoter) Commit([]replica.Run) error       { return nil }
func (soleVoter) Confirmed() bool                  { return true }
func (soleVoter) AwaitConfirmed() error            { return nil }

func TestThrottleCountsEveryEnding(t *testing.T) {
	ack := func(b *backlog) error { return b.c.Ack(b.name, Pick{}) }
	fail := func(f Failure) func(*backlog) error {
		return func(b *backlog) error { return b.c.Fail(b.name, Pick{}, f) }
	}
	for _, tt := range []struct {
		name    string
		cluster Consensus
		end     func(*backlog) error
	}{
		{"ack", nil, ack},
		{"ack in a cluster", soleVoter{}, ack},
		{"retry", nil, fail(Failure{How: queue.RetryAfterDelay, Delay: time.Hour})},
		{"bury", nil, fail(Failure{How: queue.RetryNever})},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				const n = 10 * recordsPerThrottleCheck
				s, err := OpenPassive(t.TempDir(), Options{Consensus: tt.cluster, MinFreeDisk: 1, SegmentBytes: 4 << 20})
				if err != nil {
					t.Fatal(err)
				}
				b := &backlog{s, t, s.NewSession(), []byte("q")}
				defer func() { b.must(Abandon(s)) }()
				b.must(s.Promote())
				b.put(n, func(int) PutRequest { return PutRequest{} })
				b.c = s.NewSession()
				a, began := b.admission, time.Now()
				a.setCheckpointerRunning(true)
				fillMemory := func() { a.memoryUsed.Store(a.memoryLimit.Load() - 1000); a.staleBytes.Store(a.memoryLimit.Load() / 2) }
				for range n {
					fillMemory()
					_, _, err := b.c.Reserve(b.name, ReserveOptions{})
					b.must(err)
					fillMemory()
					b.must(tt.end(b))
				}
				if paused := time.Since(began); paused < n*slowRecord/2 {
					t.Errorf("the worker paused for %v", paused)
				}
			})
		})
	}
}

package storage_test

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/faultfs"
	"qserver/storage"
	"qserver/storage/queue"
	"qserver/storage/settings"
)

// TestCounters plays a story and compares every counter after each step, of the queue and of the sum over all queues.
func TestCounters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := open(t, t.TempDir(), storage.Options{FS: faultfs.New(), ForgetAfter: time.Minute})
		a, b := s.NewSession(), s.NewSession()
		defer a.Close()
		var w *storage.Waiter
		takes := func(c *storage.Session, lease time.Duration) {
			t.Helper()
			reserve(t, c, storage.ReserveOptions{Lease: lease})
		}
		waits := func() {
			if _, ok := get(t, a, "q"); ok {
				t.Error("a message of a paused queue")
			}
			w, _ = wait(a, storage.ReserveOptions{})
		}
		fails := func(how queue.Retry) {
			t.Helper()
			if err := a.Fail(q, storage.Pick{}, storage.Failure{How: how, Delay: 5 * time.Second}); err != nil {
				t.Fatal(err)
			}
			if err := a.Commit(); err != nil {
				t.Fatal(err)
			}
		}
		began := time.Now()
		paused := settings.Pause{Reserve: true, Since: 1}
		want := storage.QueueStats{Name: "q"}
		for _, step := range []struct {
			name string
			do   func()
			want func(st *storage.QueueStats)
		}{
			{"three messages", func() { putMany(t, s, "q", 3, 7) }, func(st *storage.QueueStats) {
				st.Items, st.Ready, st.TotalItems, st.Bytes = 3, 3, 3, 30
			}},
			{"nobody comes", func() {}, func(st *storage.QueueStats) { st.Age = time.Second }},
			{"a takes one", func() { takes(a, 0) }, func(st *storage.QueueStats) {
				st.Age, st.Ready, st.Reserved, st.Working = 2*time.Second, 2, 1, 1
				st.Gets, st.LastTaken = 1, began.Add(2*time.Second)
			}},
			{"b takes two", func() { takes(b, 0); takes(b, 0) }, func(st *storage.QueueStats) {
				st.Age, st.Ready, st.Reserved, st.Working, st.OldestReserved = 3*time.Second, 0, 3, 2, time.Second
				st.Gets, st.LastTaken = 3, began.Add(3*time.Second)
			}},
			{"a acks", func() { ack(t, a, "q") }, func(st *storage.QueueStats) {
				st.Age, st.Items, st.Reserved, st.Working, st.OldestReserved = 4*time.Second, 2, 2, 1, time.Second
				st.Bytes, st.TotalAcked, st.LastAcked = 20, 1, began.Add(4*time.Second)
			}},
			{"b gives one back", func() { b.Release(q, storage.Pick{}, 0) }, func(st *storage.QueueStats) {
				st.Age, st.Ready, st.Reserved, st.OldestReserved, st.Returned, st.Failed = 5*time.Second, 1, 1, 2*time.Second, 1, 1
			}},
			{"the connection of b ends", b.Close, func(st *storage.QueueStats) {
				st.Age, st.Ready, st.Reserved, st.OldestReserved, st.Working = 6*time.Second, 2, 0, 0, 0
				st.Returned, st.Disconnected = 2, 1
			}},
			{"a takes one with a lease", func() { takes(a, 1500*time.Millisecond) }, func(st *storage.QueueStats) {
				st.Age, st.Ready, st.Reserved, st.Working = 7*time.Second, 1, 1, 1
				st.Gets, st.Redelivered, st.LastTaken = 4, 1, began.Add(7*time.Second)
			}},
			{"the lease lasts", func() {}, func(st *storage.QueueStats) { st.Age, st.OldestReserved = 8*time.Second, time.Second }},
			{"the lease has ended", func() {
				if err := a.Ack(q, storage.Pick{}); !errors.Is(err, storage.ErrNotFound) {
					t.Error(err)
				}
			}, func(st *storage.QueueStats) {
				st.Age, st.Ready, st.Reserved, st.Working, st.OldestReserved = 9*time.Second, 2, 0, 0, 0
				st.Returned, st.Lapsed, st.FailedAttempts, st.FailureRate = 3, 1, 1, 0.5
			}},
			{"a waits for the paused queue", func() { pause(t, s, "q", paused); waits() }, func(st *storage.QueueStats) {
				st.Age, st.Pause, st.Waiters = 10*time.Second, paused, 1
			}},
			{"a waits no longer", func() { w.Take() }, func(st *storage.QueueStats) {
				st.Age, st.Waiters, st.GetMisses, st.TimedOut = 11*time.Second, 0, 1, 1
			}},
			{"a waits again, until the queue is resumed", func() { waits(); pause(t, s, "q", settings.Pause{}); w.Take() }, func(st *storage.QueueStats) {
				st.Age, st.Pause, st.Ready, st.Reserved, st.Working = 12*time.Second, settings.Pause{}, 1, 1, 1
				st.Gets, st.Redelivered, st.FoundWaiting, st.LastTaken = 5, 2, 1, began.Add(12*time.Second)
			}},
			{"a fails and wants it later", func() { fails(queue.RetryAfterDelay) }, func(st *storage.QueueStats) {
				st.Age, st.Delayed, st.Reserved, st.Working, st.Returned, st.Failed = 13*time.Second, 1, 0, 0, 4, 2
				st.Retrying, st.FailedAttempts, st.FailureRate = 1, 2, 2.0/3
			}},
			{"a buries the other one", func() { takes(a, 0); fails(queue.RetryNever) }, func(st *storage.QueueStats) {
				st.Age, st.Ready, st.Items, st.Dead, st.Bytes = 0, 0, 1, 1, 10 // what is delayed has no age
				st.Gets, st.Redelivered, st.LastTaken = 6, 3, began.Add(14*time.Second)
				st.Returned, st.Failed, st.Died, st.FailedAttempts, st.FailureRate = 5, 3, 1, 3, 0.75
			}},
			{"all is removed", func() {
				if err := s.Checkpoint(t.Context()); err != nil {
					t.Fatal(err)
				}
				if n, err := storage.Move(s, storage.Dead, "q", "", nil, 1); n != 1 || err != nil {
					t.Fatalf("redrive in q: got %d, %v, want 1", n, err)
				}
				if n, err := s.Purge(q); n != 1 || err != nil {
					t.Fatalf("purge of q: got %d, %v, want 1", n, err)
				}
			}, func(st *storage.QueueStats) {
				st.Items, st.Delayed, st.Retrying, st.Dead, st.Bytes, st.TotalPurged = 0, 0, 0, 0, 0, 2
			}},
			{"the queue is forgotten", func() { time.Sleep(2 * time.Minute); synctest.Wait() }, func(st *storage.QueueStats) { st.Name = "" }},
		} {
			step.do()
			step.want(&want)
			got, ok := s.Queue(q)
			want.RateWeight = got.RateWeight // it fades with time
			if ok != (want.Name != "") || ok && got != want {
				t.Errorf("%s:\ngot  %+v\nwant %+v", step.name, got, want)
			}
			if got := s.Queues("", 0); want.Name != "" && !slices.Equal(got, []storage.QueueStats{want}) {
				t.Errorf("%s: the list is %+v", step.name, got)
			}
			sum := want
			sum.Name, sum.Age, sum.Pause, sum.Health = "", 0, settings.Pause{}, storage.Health{}
			if got := s.Stats().QueueStats; got != sum {
				t.Errorf("%s: the sum is\n%+v, want\n%+v", step.name, got, sum)
			}
			time.Sleep(time.Second)
			synctest.Wait()
		}
	})
}

// TestTimes compares how long messages lay there, and how long clients had them.
func TestTimes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := open(t, t.TempDir(), storage.Options{FS: faultfs.New()})
		c := s.NewSession()
		defer c.Close()
		if _, ok := s.QueueTimes(q); ok {
			t.Error("there are times of a queue that does not exist")
		}
		var want queue.Times
		takes := func(after time.Duration) {
			t.Helper()
			reserve(t, c, storage.ReserveOptions{})
			want.Wait.Add(after)
		}
		putMany(t, s, "q", 1, 7)
		time.Sleep(20 * time.Second)
		takes(20 * time.Second)
		time.Sleep(time.Hour)
		if err := c.Release(q, storage.Pick{}, 0); err != nil {
			t.Fatal(err)
		}
		time.Sleep(3 * time.Millisecond)
		takes(3 * time.Millisecond) // since it came back
		if err := c.Release(q, storage.Pick{}, 10*time.Second); err != nil {
			t.Fatal(err)
		}
		if err := c.Commit(); err != nil {
			t.Fatal(err)
		}
		time.Sleep(11 * time.Second)
		takes(time.Second) // since it was due
		time.Sleep(300 * time.Microsecond)
		ack(t, c, "q")
		want.Work.Add(300 * time.Microsecond)
		if got, ok := s.QueueTimes(q); !ok || got != want {
			t.Errorf("got  %+v\nwant %+v", got, want)
		}
		st := s.Stats()
		if st.Wait.Total() != 3 || st.Wait.Sum != want.Wait.Sum || st.Work.Total() != 1 || st.Work.Sum != want.Work.Sum {
			t.Errorf("of all queues: wait %+v, work %+v", st.Wait, st.Work)
		}
	})
}

// The oldest message need not be the one that is delivered first.
func TestAgeBehindUrgentMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir, o := t.TempDir(), storage.Options{FS: faultfs.New()}
		s := open(t, dir, o)
		c := s.NewSession()
		putReq(t, c, "q", storage.PutRequest{Delay: time.Minute, Priority: 5})
		putReq(t, c, "q", storage.PutRequest{Delay: time.Minute, Priority: 5})
		time.Sleep(10 * time.Second)
		putReq(t, c, "q", storage.PutRequest{Priority: 5}) // behind the delayed ones, and ready before them
		time.Sleep(time.Minute)
		putReq(t, c, "q", storage.PutRequest{Priority: 1})
		c.Close()
		for _, when := range []string{"at first", "after a restart"} {
			if st, _ := s.Queue(q); st.Ready != 4 || st.Age != time.Minute {
				t.Errorf("%s %d are ready, the oldest for %v; want 4, and a minute", when, st.Ready, st.Age)
			}
			if err := s.Close(); err != nil {
				t.Fatal(err)
			}
			s = open(t, dir, o)
		}
	})
}

// EachQueue allocates nothing for a queue: it serves scrapes and lists of very many.
func TestEachQueueAllocates(t *testing.T) {
	const queues = 5000
	s := open(t, t.TempDir(), storage.Options{Sync: storage.SyncNever})
	for i := range queues {
		putMany(t, s, fmt.Sprint("q", i), 1, 7)
	}
	allocs := testing.AllocsPerRun(5, func() { s.EachQueue("", func(*storage.QueueStats) bool { return true }) })
	if allocs > queues/50 {
		t.Errorf("%v allocations for %d queues", allocs, queues)
	}
}

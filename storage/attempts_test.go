package storage_test

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"qserver/storage"
)

// pass lets d go by, and then lets the background work that is due at that instant finish.
func pass(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

func wantGet(t *testing.T, c *storage.Session, queue, want string) {
	t.Helper()
	if got, _ := get(t, c, queue); got != want {
		t.Fatalf("got %q from %s, want %q", got, queue, want)
	}
}

func TestRequeueCountsNoAttempt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		s := open(t, dir, storage.Options{})
		set(t, s, "q", "max_deliveries=1", "backoff=fixed:1h")
		putMany(t, s, "q", 1, 0)
		for _, delay := range []time.Duration{0, time.Second, 0, 0} {
			c := s.NewSession()
			if d := reserve(t, c, storage.ReserveOptions{}); d.Deliveries != 0 {
				t.Fatalf("%d attempts are counted", d.Deliveries)
			}
			if err := errors.Join(c.Requeue(q, storage.Pick{}, delay), c.Commit()); err != nil {
				t.Fatal(err)
			}
			if st, _ := s.Queue(q); st.Returned != 0 || (st.Delayed == 1) != (delay > 0) {
				t.Fatalf("after a requeue for %v: %+v", delay, st)
			}
			s.Close()
			s = open(t, dir, storage.Options{})
			pass(delay)
		}
	})
}

func TestCrashWaitsForBackoff(t *testing.T) {
	for _, lease := range []time.Duration{0, time.Second} {
		synctest.Test(t, func(t *testing.T) {
			s := open(t, t.TempDir(), storage.Options{})
			set(t, s, "q", "max_deliveries=3", "backoff=double:10s..1h")
			putMany(t, s, "q", 1, 0)
			for try, backoff := range []time.Duration{0, 10 * time.Second, 20 * time.Second} {
				c, begin := s.NewSession(), time.Now()
				w, woken := wait(c, storage.ReserveOptions{Lease: lease})
				<-woken
				if _, d, ok, err := w.Take(); !ok || int(d.Deliveries) != try || time.Since(begin).Round(time.Second) != backoff {
					t.Fatalf("lease %v: got %+v, %v after %v, want it after %v", lease, d, err, time.Since(begin), backoff)
				}
				c.Close()
				pass(lease)
			}
			if st, _ := s.Queue(q); st.Dead != 1 || st.Items != 0 {
				t.Errorf("lease %v: got %+v, want one dead letter", lease, st)
			}
		})
	}
}

// batchWorker takes up to ten messages from two queues, and acks them only if none is poison.
type batchWorker struct {
	lease time.Duration
	crash func(*storage.Session)
}

func (w batchWorker) run(t *testing.T, c *storage.Session) (crashed bool) {
	var from, bodies []string
	for i := range 10 {
		name := fmt.Sprint("q", i%2)
		d, ok, err := c.Reserve([]byte(name), storage.ReserveOptions{Lease: w.lease})
		if err != nil {
			t.Fatal(err)
		}
		if ok && string(d.Body) != "poison" && d.Deliveries > 0 {
			t.Errorf("a healthy job has used %d attempts", d.Deliveries)
		}
		if ok {
			from, bodies = append(from, name), append(bodies, string(d.Body))
		}
	}
	if slices.Contains(bodies, "poison") {
		w.crash(c)
		return true
	}
	for _, name := range from {
		ack(t, c, name)
	}
	return false
}

func TestOnlyThePoisonJobDies(t *testing.T) {
	for name, w := range map[string]batchWorker{
		"disconnect":          {0, (*storage.Session).Close},
		"lease after a close": {time.Second, (*storage.Session).Close},
		"hang":                {time.Second, func(*storage.Session) {}},
		"open":                {0, func(c *storage.Session) { c.ReleaseUnleased([]byte("q0")); c.ReleaseUnleased([]byte("q1")) }},
	} {
		for _, between := range []string{"nothing", "checkpoint", "restart", "kill"} {
			for limit, backoff := range map[int]string{1: "none", 3: "fixed:1s"} {
				t.Run(fmt.Sprintf("%s/%s/%d", name, between, limit), func(t *testing.T) {
					synctest.Test(t, func(t *testing.T) { runPoison(t, w, between, limit, backoff) })
				})
			}
		}
	}
}

func runPoison(t *testing.T, w batchWorker, between string, limit int, backoff string) {
	var s *storage.Store
	dir := t.TempDir()
	start := func() (err error) {
		s, err = storage.Open(dir, storage.Options{SegmentBytes: 1 << 16, MinFreeDisk: 1, Window: 1})
		return err
	}
	if err := start(); err != nil {
		t.Fatal(err)
	}
	defer func() { s.Close() }()
	set(t, s, "q*", fmt.Sprint("max_deliveries=", limit), "backoff="+backoff)
	putMany(t, s, "q0", 12, 0)
	putMany(t, s, "q1", 2, 0)
	put(t, s.NewSession(), "q1", "poison")
	putMany(t, s, "q1", 6, 0)
	crashes := 0
	for range 20 {
		if !w.run(t, s.NewSession()) {
			continue
		}
		crashes++
		pass(w.lease + 100*time.Millisecond) // the log has the attempt by then
		var err error
		switch between {
		case "checkpoint":
			err = s.Checkpoint(t.Context())
		case "restart":
			err = errors.Join(s.Checkpoint(t.Context()), s.Close(), start())
		case "kill":
			err = errors.Join(storage.Abandon(s), start())
		}
		if err != nil {
			t.Fatal(err)
		}
		pass(time.Second)
	}
	if st := s.Stats(); st.TotalAcked != 20 || st.Dead != 1 || crashes != limit+1 {
		t.Errorf("%d acked, %d dead, %d crashes; want 20, 1, %d", st.TotalAcked, st.Dead, crashes, limit+1)
	}
}

// withSuspects runs test on a store where a worker has crashed with s1 and s2 of q. "fresh" is behind them, and the queue "other" has "o" five times.
func withSuspects(t *testing.T, o storage.Options, test func(*testing.T, *storage.Store, *storage.Session)) {
	synctest.Test(t, func(t *testing.T) {
		s := open(t, t.TempDir(), o)
		set(t, s, "q", "max_deliveries=1")
		c := s.NewSession()
		for _, body := range []string{"s1", "s2"} {
			put(t, c, "q", body)
			wantGet(t, c, "q", body)
		}
		put(t, c, "q", "fresh")
		for range 5 {
			put(t, c, "other", "o")
		}
		c.Close()
		synctest.Wait()
		test(t, s, s.NewSession())
	})
}

func wantWoken(t *testing.T, w *storage.Waiter, want string) {
	t.Helper()
	if _, d, _, err := w.Take(); string(d.Body) != want {
		t.Fatalf("the waiter got %q, %v, want %q", d.Body, err, want)
	}
}

func TestSuspectsAndWaiters(t *testing.T) {
	withSuspects(t, storage.Options{}, func(t *testing.T, s *storage.Store, c *storage.Session) {
		first := reserve(t, c, storage.ReserveOptions{})
		if !first.Suspect {
			t.Errorf("got %+v, want a suspect", first)
		}
		wantGet(t, c, "other", "")
		busy := s.NewSession()
		wantGet(t, busy, "other", "o")
		ahead, _ := wait(busy, storage.ReserveOptions{})
		behind, _ := wait(c, storage.ReserveOptions{})
		if ahead.Done() || behind.Done() {
			t.Fatal("a busy waiter got a suspect")
		}
		if err := s.NewSession().Ack(q, storage.Pick{Receipt: first.Receipt}); err != nil {
			t.Fatal(err)
		}
		wantWoken(t, behind, "s2")
		wantWoken(t, ahead, "fresh")
	})
}

func TestSuspectBehindABusyQueue(t *testing.T) {
	withSuspects(t, storage.Options{}, func(t *testing.T, s *storage.Store, c *storage.Session) {
		round := func(other, own, acked string) {
			wantGet(t, c, "other", other)
			wantGet(t, c, "q", own)
			ack(t, c, acked)
		}
		round("o", "", "other")
		round("", "s1", "q")
		round("o", "", "other")
		wantGet(t, c, "other", "")
		wantGet(t, c, "other", "o") // it has stopped asking for q
	})
}

func TestSuspectsDoNotBlockABusyHolderForGood(t *testing.T) {
	withSuspects(t, storage.Options{}, func(t *testing.T, s *storage.Store, c *storage.Session) {
		wantGet(t, c, "other", "o")
		w, _ := wait(c, storage.ReserveOptions{})
		if pass(59 * time.Second); w.Done() {
			t.Fatal("a busy waiter got a suspect")
		}
		pass(2 * time.Second)
		wantWoken(t, w, "s1")
		wantGet(t, c, "q", "")
		wantGet(t, c, "other", "o")
		ack(t, c, "q")
		wantGet(t, c, "q", "s2")
	})
}

// A lease that expires while its connection keeps working, as behind a proxy, is that job's own failure.
func TestLapseOnAWorkingConnectionCounts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := open(t, t.TempDir(), storage.Options{})
		set(t, s, "q", "max_deliveries=1")
		putMany(t, s, "q", 3, 0)
		c := s.NewSession()
		reserve(t, c, storage.ReserveOptions{Lease: time.Second})
		if err := c.Ack(q, storage.Pick{Receipt: reserve(t, c, storage.ReserveOptions{}).Receipt}); err != nil {
			t.Fatal(err)
		}
		reserve(t, c, storage.ReserveOptions{})
		pass(2 * time.Second)
		if st, _ := s.Queue(q); st.Dead != 1 {
			t.Errorf("got %+v, want one dead letter", st)
		}
	})
}

// The job after an abandoned one is delivered again, since its ack may be a late one. That costs it no attempt.
func TestAmbiguousAckCountsNoAttempt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := open(t, t.TempDir(), storage.Options{})
		set(t, s, "q", "max_deliveries=1")
		c := s.NewSession()
		put(t, c, "q", "A")
		put(t, c, "q", "B")
		reserve(t, c, storage.ReserveOptions{Lease: time.Second})
		pass(2 * time.Second)
		wantGet(t, c, "q", "B")
		if err := c.Ack(q, storage.Pick{}); !errors.Is(err, storage.ErrNotFound) {
			t.Fatalf("got %v, want ErrNotFound", err)
		}
		if d := reserve(t, c, storage.ReserveOptions{}); string(d.Body) != "B" || d.Deliveries != 0 {
			t.Fatalf("got %+v, want B's first attempt", d)
		}
		ack(t, c, "q")
		wantCounts(t, s, "q", 0, 0, 0)
	})
}

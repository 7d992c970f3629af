package storage_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/testshape"
	"qserver/storage"
	"qserver/storage/settings"
)

// setting changes one setting of a queue.
func setting(t *testing.T, s *storage.Store, queue, name, value string) {
	t.Helper()
	err := s.ChangeSettings(settings.Scope{Name: queue}, func(v *settings.Values) error { return v.Parse(name, value) })
	if err != nil {
		t.Fatal(err)
	}
}

// A message that fails again and again is tried as often as its queue allows, later each time, and then is a dead letter. Who has it is told
// which try it is, and why the last one failed.
func TestFailUntilDead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := open(t, t.TempDir(), storage.Options{})
		setting(t, s, "q", "max_deliveries", "3")
		setting(t, s, "q", "backoff", "double:10s..1h")
		c := s.NewSession()
		defer c.Close()
		_, err := c.Enqueue(q, testshape.Apply(storage.PutRequest{Body: []byte("poison"), Trace: []byte("t-1")}))
		if err != nil {
			t.Fatal(err)
		}
		last := ""
		for try, wait := range []time.Duration{10 * time.Second, 20 * time.Second, 0} {
			d := reserve(t, c, storage.ReserveOptions{})
			i, err := c.Info(q, storage.Pick{})
			if err != nil || i.Receipt != d.Receipt || int(i.Deliveries) != try {
				t.Fatalf("Info at try %d: got %+v, %v, want receipt %d and %d deliveries", try+1, i, err, d.Receipt, try)
			}
			if string(i.Trace) != "t-1" || string(i.Error) != last {
				t.Fatalf("Info at try %d: got trace %q and error %q, want t-1 and %q", try+1, i.Trace, i.Error, last)
			}
			last = "no user " + string('0'+rune(try))
			if err := c.Fail(q, storage.Pick{Receipt: d.Receipt}, storage.Failure{Text: []byte(last)}); err != nil {
				t.Fatal(err)
			}
			if err := c.Commit(); err != nil {
				t.Fatal(err)
			}
			if wait > 0 {
				time.Sleep(wait - time.Second)
				if _, ok, _ := c.Reserve(q, storage.ReserveOptions{}); ok {
					t.Fatalf("try %d came back before its time", try+1)
				}
				time.Sleep(time.Second)
				synctest.Wait()
			}
		}
		st, _ := s.Queue(q)
		if st.Items != 0 || st.Dead != 1 {
			t.Errorf("got %+v, want one dead letter", st)
		}
	})
}

// Failed attempts survive a restart or a failover, and the delivery that it interrupts is not counted.
func TestOnlyFailuresCountOverACrash(t *testing.T) {
	eachLeaseEvent(t, func(w *leaseWorld, _ time.Duration, event func()) {
		setting(w.T, w.s, "q", "max_deliveries", "10")
		failures := []func(c *storage.Session){
			func(*storage.Session) {},
			func(c *storage.Session) { w.must(c.Release(q, storage.Pick{}, 0), c.Commit()) },
			func(c *storage.Session) { w.must(c.Touch(q, storage.Pick{}, time.Millisecond)) },
			(*storage.Session).Close,
		}
		putMany(w, w.s, "q", len(failures), 1)
		for i, fail := range failures {
			c := w.s.NewSession()
			reserve(w, c, storage.ReserveOptions{})
			fail(c)
			if pass(50 * time.Millisecond); i > 0 {
				reserve(w, w.c, storage.ReserveOptions{})
			}
		}
		pass(50 * time.Millisecond)
		event()
		for i := range failures {
			if d := reserve(w, w.c, storage.ReserveOptions{}); int(d.Deliveries) != min(i, 1) {
				w.Errorf("job %d has used %d attempts, want %d", i, d.Deliveries, min(i, 1))
			}
		}
	})
}

func TestConfirmedReleaseCountsOverACrash(t *testing.T) {
	dir := t.TempDir()
	s, err := storage.OpenPassive(dir, smallLog) // nothing is written in the background
	noError(t, err)
	setting(t, s, "q", "max_deliveries", "10")
	c := s.NewSession()
	put(t, c, "q", "job")
	reserve(t, c, storage.ReserveOptions{})
	noError(t, errors.Join(c.Release(q, storage.Pick{}, 0), c.Commit(), storage.Abandon(s)))
	if d := reserve(t, open(t, dir, smallLog).NewSession(), storage.ReserveOptions{}); d.Deliveries != 1 {
		t.Errorf("got %d failed attempts, want 1", d.Deliveries)
	}
}

// A message that its client never got is as it was.
func TestUndelivered(t *testing.T) {
	s := open(t, t.TempDir(), storage.Options{})
	setting(t, s, "q", "max_deliveries", "1")
	c := s.NewSession()
	defer c.Close()
	if _, err := c.Enqueue(q, testshape.Apply(storage.PutRequest{Body: []byte("x")})); err != nil {
		t.Fatal(err)
	}
	for range 3 {
		d := reserve(t, c, storage.ReserveOptions{})
		if d.Deliveries != 0 {
			t.Errorf("%d deliveries are counted", d.Deliveries)
		}
		c.Undeliver(q, d.Receipt)
	}
	if err := c.Fail(q, storage.Pick{}, storage.Failure{}); !errors.Is(err, storage.ErrNotFound) {
		t.Errorf("failed what was given back: %v", err)
	}
	if err := s.Checkpoint(context.Background()); err != nil {
		t.Fatal(err)
	}
}

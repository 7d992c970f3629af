package storage_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/faultfs"
	"qserver/storage"
	"qserver/storage/queue"
)

// A message that comes due serves the session that waits for it, and one past its time is gone.
func TestDelayedMessageServesWaiter(t *testing.T) {
	synctest.Test(t, testDelayedMessageServesWaiter)
}

func testDelayedMessageServesWaiter(t *testing.T) {
	s := open(t, t.TempDir(), storage.Options{})
	c := s.NewSession()
	defer c.Close()
	putReq(t, c, "q", storage.PutRequest{Body: []byte("late"), Delay: 3 * time.Second})
	putReq(t, c, "q", storage.PutRequest{Body: []byte("gone"), Expire: time.Now().Add(2 * time.Second)})
	st, _ := s.Queue([]byte("q"))
	if st.Delayed != 1 || st.Ready != 1 {
		t.Fatalf("queue q: got %+v, want 1 delayed and 1 ready", st)
	}
	if got, _ := get(t, c, "q"); got != "gone" {
		t.Fatalf("get from q: got %q, want gone", got)
	}
	if err := c.Release([]byte("q"), storage.Pick{}, 0); err != nil {
		t.Fatal(err)
	}
	woken := make(chan struct{})
	d := s.NewSession()
	defer d.Close()
	time.Sleep(2500 * time.Millisecond)
	w := d.Wait([][]byte{[]byte("q")}, make([]storage.ReserveOptions, 1), func() { close(woken) })
	<-woken
	_, got, ok, err := w.Take()
	if string(got.Body) != "late" || !ok || err != nil {
		t.Fatalf("Take: got %q, %v, %v, want late", got.Body, ok, err)
	}
	if err := d.Ack([]byte("q"), storage.Pick{}); err != nil {
		t.Fatal(err)
	}
	if err := d.Commit(); err != nil {
		t.Fatal(err)
	}
	wantCounts(t, s, "q", 0, 0, 0)
}

// A nack's delay doubles with the deliveries that ended without an ack, whoever had them, over a restart, and up to an hour. A longer one
// is kept as it is.
func TestBackoff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		s := open(t, dir, storage.Options{})
		c := s.NewSession()
		putReq(t, c, "q", storage.PutRequest{Body: []byte("job")})
		get(t, c, "q")
		c.Close() // a delivery that ended with its connection counts, too
		// wantDelay gives the message back, and looks when it is ready again. The store is closed meanwhile: time passes at once then.
		wantDelay := func(backoff, want time.Duration) {
			t.Helper()
			c := s.NewSession()
			if got, ok := get(t, c, "q"); got != "job" || !ok {
				t.Fatalf("before a delay of %v: got %q", want, got)
			}
			if err := c.Fail(q, storage.Pick{}, storage.Failure{How: queue.RetryBackoff, Delay: backoff}); err != nil {
				t.Fatal(err)
			}
			if err := c.Commit(); err != nil {
				t.Fatal(err)
			}
			c.Close()
			due := time.Now().Add(want)
			if err := s.Close(); err != nil {
				t.Fatal(err)
			}
			if want > 0 {
				time.Sleep(time.Until(due) - 100*time.Millisecond)
			}
			s = open(t, dir, storage.Options{})
			if want > 0 {
				wantCounts(t, s, "q", 1, 0, 0)
				time.Sleep(1100 * time.Millisecond)
			}
			wantCounts(t, s, "q", 1, 1, 0)
		}
		for _, want := range []time.Duration{20, 40, 80, 160, 320, 640, 1280, 2560, 3600, 3600} {
			wantDelay(10*time.Second, want*time.Second)
		}
		wantDelay(0, 0)
		wantDelay(2*time.Hour, 2*time.Hour)
	})
}

// A late ack, after the lease has ended and another has the message, is told so and does no harm.
func TestLateAck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := open(t, t.TempDir(), storage.Options{})
		c1, c2 := s.NewSession(), s.NewSession()
		defer c2.Close()
		put(t, c2, "q", "A")
		late := reserve(t, c1, storage.ReserveOptions{Lease: 2 * time.Second})
		time.Sleep(3 * time.Second)
		now := reserve(t, c2, storage.ReserveOptions{})
		if late.Receipt == now.Receipt || now.Deliveries != 1 {
			t.Errorf("receipts %d and %d, %d deliveries", late.Receipt, now.Receipt, now.Deliveries)
		}
		if err := c1.Ack(q, storage.Pick{Receipt: late.Receipt}); !errors.Is(err, storage.ErrReceiptOver) {
			t.Errorf("late ack by receipt: %v, want %v", err, storage.ErrReceiptOver)
		}
		if err := c1.Ack(q, storage.Pick{}); !errors.Is(err, storage.ErrNotFound) {
			t.Errorf("late ack by position: %v, want %v", err, storage.ErrNotFound)
		}
		c1.Close()
		wantCounts(t, s, "q", 1, 0, 1)
		ack(t, c2, "q")
		wantCounts(t, s, "q", 0, 0, 0)
	})
}

// A message keeps its TTL when it is returned; the holder may still ack it afterwards.
func TestTTLOutlivesReturn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := open(t, t.TempDir(), storage.Options{})
		c := s.NewSession()
		expire := time.Now().Add(5 * time.Second)
		for _, body := range []string{"returned", "held"} {
			putReq(t, c, "q", storage.PutRequest{Body: []byte(body), Expire: expire})
		}
		time.Sleep(time.Second)
		holder := s.NewSession()
		defer holder.Close()
		get(t, c, "q")
		held := reserve(t, holder, storage.ReserveOptions{})
		time.Sleep(time.Second)
		c.Close()
		time.Sleep(2 * time.Second)
		wantCounts(t, s, "q", 2, 1, 1)
		time.Sleep(2 * time.Second)
		wantCounts(t, s, "q", 1, 0, 1)
		if err := holder.Ack(q, storage.Pick{Receipt: held.Receipt}); err != nil {
			t.Errorf("ack behind the TTL: %v", err)
		}
		// What is past already is answered as stored and is not kept.
		if id := putReq(t, holder, "q", storage.PutRequest{Body: []byte("past"), Expire: time.Now().Add(-time.Hour)}); id != 0 {
			t.Errorf("stored as %d", id)
		}
		wantCounts(t, s, "q", 0, 0, 0)
	})
}

// A message that was delayed and came due stays ready when its count of deliveries is written down: it is found again after it has left
// memory, and on a slave that takes over.
func TestDueMessageStaysReady(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		openQuiet := func(master string, memory int64) *storage.Store {
			s, err := storage.OpenPassive(t.TempDir(), storage.Options{FS: faultfs.New(), SegmentBytes: 1 << 20, Memory: memory, Master: master})
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { _ = storage.Abandon(s) })
			return s
		}
		must := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		s, slave := openQuiet("", 1000), openQuiet(testMaster, 600) // so little that neither keeps the message in memory
		c := s.NewSession()
		putReq(t, c, "q", storage.PutRequest{Body: []byte("due"), Delay: time.Second})
		must(s.Checkpoint(t.Context()))
		time.Sleep(2 * time.Second)
		must(storage.RunTimers(s))
		must(s.Checkpoint(t.Context()))
		if _, ok := get(t, c, "q"); !ok {
			t.Fatal("it is not due")
		}
		ship(t, s, slave, 1<<20)
		for range 2 { // it comes due there, too, and leaves memory before its count arrives
			must(slave.Checkpoint(t.Context()))
			must(storage.RunTimers(slave))
		}
		must(slave.Checkpoint(t.Context()))
		storage.Evict(slave)
		c.Close()
		for range 2 { // first its count is written down, then it leaves
			storage.Evict(s)
			must(storage.RunTimers(s))
			must(s.Checkpoint(t.Context()))
		}
		ship(t, s, slave, 1<<20)
		must(slave.Checkpoint(t.Context()))
		must(slave.Promote())
		for name, s := range map[string]*storage.Store{"master": s, "slave": slave} {
			c := s.NewSession()
			d, ok, err := c.Reserve(q, storage.ReserveOptions{})
			if !ok || err != nil || string(d.Body) != "due" || d.Deliveries != 1 {
				t.Errorf("%s: %q after %d deliveries, %v, %v", name, d.Body, d.Deliveries, ok, err)
			}
		}
	})
}

// A message whose due time and expiry both passed while the server was down expires once.
func TestExpiresOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		s := open(t, dir, storage.Options{})
		c := s.NewSession()
		for range 3 {
			putReq(t, c, "q", storage.PutRequest{Body: []byte("x"), Delay: time.Second, Expire: time.Now().Add(2 * time.Second)})
		}
		put(t, c, "q", "stays")
		c.Close()
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)
		s = open(t, dir, storage.Options{})
		time.Sleep(2 * time.Second)
		synctest.Wait()
		wantCounts(t, s, "q", 1, 1, 0)
		if st, _ := s.Queue([]byte("q")); st.DeadExpired != 3 {
			t.Errorf("expired %d, want 3", st.DeadExpired)
		}
		if got := drain(t, s, "q"); len(got) != 1 || got[0] != "stays" {
			t.Errorf("drained %q from q, want only %q", got, "stays")
		}
	})
}

// A get that meets a message past its time just before the timekeeper does removes it once.
func TestExpiresOnceAtTheHead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		s := open(t, dir, storage.Options{})
		c := s.NewSession()
		defer c.Close()
		const n = 200
		at := time.Now()
		for range n {
			at = at.Add(time.Millisecond)
			putReq(t, c, "q", storage.PutRequest{Body: []byte("x"), Expire: at})
		}
		if err := s.Checkpoint(t.Context()); err != nil {
			t.Fatal(err)
		}
		for time.Now().Before(at) {
			time.Sleep(time.Millisecond) // ends at the same instant as the timekeeper's sleep, so either may run first
			if _, _, err := c.Peek([]byte("q")); err != nil {
				t.Fatal(err)
			}
		}
		waitFor(t, "all have expired", func() bool { st, _ := s.Queue([]byte("q")); return st.DeadExpired >= n })
		if err := s.Checkpoint(context.Background()); err != nil {
			t.Fatal(err)
		}
		wantCounts(t, s, "q", 0, 0, 0)
		if st, _ := s.Queue([]byte("q")); st.DeadExpired != n {
			t.Errorf("expired %d, want %d", st.DeadExpired, n)
		}
	})
}

// The age of a queue is that of its oldest message since it could be delivered: held ones count, delayed ones don't, and a restart makes
// no difference.
func TestAgeOfQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir, o := t.TempDir(), storage.Options{FS: faultfs.New()}
		s := open(t, dir, o)
		wantAge := func(what string, want time.Duration) {
			t.Helper()
			st, _ := s.Queue(q)
			if d := st.Age - want; d < 0 || d > 100*time.Millisecond {
				t.Errorf("%s: %v, want %v", what, st.Age, want)
			}
		}
		c := s.NewSession()
		putReq(t, c, "q", storage.PutRequest{Body: []byte("delayed"), Delay: 10 * time.Second})
		time.Sleep(5 * time.Second)
		wantAge("delayed", 0)
		time.Sleep(8 * time.Second)
		wantAge("due for 3 s", 3*time.Second)
		if _, ok := get(t, c, "q"); !ok {
			t.Fatal("nothing there")
		}
		time.Sleep(4 * time.Second)
		wantAge("held", 7*time.Second)
		c.Close()
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		s = open(t, dir, o)
		wantAge("after a restart", 8*time.Second)
		c = s.NewSession()
		get(t, c, "q")
		ack(t, c, "q")
		wantAge("empty", 0)
		c.Close()
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
	})
}

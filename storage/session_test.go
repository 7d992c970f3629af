package storage_test

import (
	"errors"
	"qserver/e2e/support/testmode"
	"qserver/storage"
	"sync/atomic"
	"testing"
	"time"
)

func TestEnqueueReserveAck(t *testing.T) {
	s := open(t, t.TempDir(), storage.Options{})
	c := s.NewSession()
	defer c.Close()
	put(t, c, "q", "A")
	put(t, c, "q", "B")
	wantCounts(t, s, "q", 2, 2, 0)
	if got, ok := get(t, c, "q"); got != "A" || !ok {
		t.Fatalf("got %q, want A", got)
	}
	wantCounts(t, s, "q", 2, 1, 1)
	ack(t, c, "q")
	wantCounts(t, s, "q", 1, 1, 0)
	if err := c.Ack([]byte("q"), storage.Pick{}); !errors.Is(err, storage.ErrNotFound) {
		t.Fatalf("second ack: %v, want ErrNotFound", err)
	}
}

// What a connection held comes back at its end, once, at its old place.
func TestHeldComesBackAtItsPlace(t *testing.T) {
	s := open(t, t.TempDir(), storage.Options{})
	c1, c2 := s.NewSession(), s.NewSession()
	defer c2.Close()
	putMany(t, s, "q", 2, 1)
	get(t, c1, "q")
	wantCounts(t, s, "q", 2, 1, 1)
	c1.Close()
	c1.Close()
	wantCounts(t, s, "q", 2, 2, 0)
	first := reserve(t, c2, storage.ReserveOptions{})
	if first.ID != 1 || first.Deliveries != 1 {
		t.Errorf("got message %d with %d deliveries, want 1 with 1", first.ID, first.Deliveries)
	}
	if second := reserve(t, c2, storage.ReserveOptions{}); second.ID != 2 || second.Deliveries != 0 {
		t.Errorf("got message %d with %d deliveries, want 2 with 0", second.ID, second.Deliveries)
	}
}

// The allowance of a connection comes back however its messages end.
func TestHeldLimit(t *testing.T) {
	s := open(t, t.TempDir(), storage.Options{MaxHeld: 10})
	set(t, s, "q", "backoff=none")
	putMany(t, s, "q", 400, 1)
	for round := range 3 {
		var cs []*storage.Session
		for range 20 {
			c := s.NewSession()
			cs = append(cs, c)
			for range 10 {
				reserve(t, c, storage.ReserveOptions{})
			}
			if _, ok := get(t, c, "q"); ok {
				t.Fatal("an eleventh was given out")
			}
		}
		for i, c := range cs {
			if i%2 == 0 {
				for range 5 {
					ack(t, c, "q")
				}
				if _, ok := get(t, c, "q"); !ok {
					t.Fatal("none after five acks")
				}
			}
			c.Close()
		}
		wantCounts(t, s, "q", int64(400-50*(round+1)), int64(400-50*(round+1)), 0)
	}
}

// Connections that closed while they waited eat no message.
func TestClosedWaitersEatNothing(t *testing.T) {
	s := open(t, t.TempDir(), storage.Options{})
	for range 50 {
		c := s.NewSession()
		wait(c, storage.ReserveOptions{})
		c.Close()
	}
	if n := s.Stats().Waiters; n != 0 {
		t.Fatalf("%d waiters, want none", n)
	}
	c := s.NewSession()
	defer c.Close()
	put(t, c, "q", "A")
	if got, ok := get(t, c, "q"); got != "A" || !ok {
		t.Errorf("got %q %v, want A", got, ok)
	}
	wantCounts(t, s, "q", 1, 0, 1)
}

// A waiter that hangs up after a message was reserved for it, with or without a lease, never got it: it goes back at once
// and uncounted.
func TestServedWaiterHangsUp(t *testing.T) {
	for _, lease := range []time.Duration{0, time.Hour} {
		s := open(t, t.TempDir(), storage.Options{})
		c1, c2 := s.NewSession(), s.NewSession()
		defer c2.Close()
		_, woken := wait(c1, storage.ReserveOptions{Lease: lease})
		put(t, c2, "q", "A")
		<-woken
		wantCounts(t, s, "q", 1, 0, 1)
		c1.Close()
		wantCounts(t, s, "q", 1, 1, 0)
		if d := reserve(t, c2, storage.ReserveOptions{}); d.Deliveries != 0 {
			t.Errorf("lease %v: %d deliveries, want 0", lease, d.Deliveries)
		}
	}
}

// Waiters are served in the order of their arrival, and one message wakes one of them.
func TestWaitersInOrder(t *testing.T) { testWaitersInOrder(t) }

func BenchmarkTargetWaitersInOrder(b *testing.B) {
	for b.Loop() {
		testWaitersInOrder(b)
	}
}

func testWaitersInOrder(t testing.TB) {
	s := open(t, t.TempDir(), storage.Options{})
	var woken atomic.Int64
	const n = 10_000
	var first []*storage.Waiter
	var done []chan struct{}
	for i := range n {
		c := s.NewSession()
		defer c.Close()
		ch := make(chan struct{})
		w := c.Wait([][]byte{q}, make([]storage.ReserveOptions, 1), func() { woken.Add(1); close(ch) })
		if i < 3 {
			first, done = append(first, w), append(done, ch)
		}
	}
	c := s.NewSession()
	defer c.Close()
	for i, want := range []string{"A", "B", "C"} {
		began := time.Now()
		put(t, c, "q", want)
		<-done[i]
		testmode.Target(t, "waking a waiter", time.Since(began), time.Second)
		if _, d, ok, err := first[i].Take(); string(d.Body) != want || !ok || err != nil {
			t.Errorf("waiter %d got %q %v %v, want %q", i, d.Body, ok, err, want)
		}
		if got := woken.Load(); got != int64(i+1) {
			t.Errorf("%d waiters were woken by %d messages", got, i+1)
		}
	}
}

// A get that waits and has a message is no miss; one that waits in vain is one.
func TestMissesOfWaits(t *testing.T) {
	s := open(t, t.TempDir(), storage.Options{})
	c := s.NewSession()
	defer c.Close()
	for _, comes := range []bool{true, false} {
		before := s.Stats().GetMisses
		if _, ok := get(t, c, "q"); ok {
			t.Fatal("a message in an empty queue")
		}
		w, woken := wait(c, storage.ReserveOptions{})
		if comes {
			p := s.NewSession()
			put(t, p, "q", "x")
			p.Close()
			<-woken
		}
		if _, _, ok, err := w.Take(); ok != comes || err != nil {
			t.Fatalf("Take: got %v, %v, want %v", ok, err, comes)
		}
		want := before
		if !comes {
			want++
		}
		if got := s.Stats().GetMisses; got != want {
			t.Errorf("message %v: %d misses, want %d", comes, got, want)
		}
	}
}

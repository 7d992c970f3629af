package storage_test

import (
	"errors"
	"flag"
	"fmt"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/testmode"
	"qserver/e2e/support/testshape"
	"qserver/storage"
	"qserver/storage/queue"
)

// A backlog that falls due at once must not come into memory at once (I10).
func TestDueBacklogStaysOnDisk(t *testing.T) {
	const n, memory = 5000, 256 << 10
	synctest.Test(t, func(t *testing.T) {
		s := open(t, t.TempDir(), storage.Options{Memory: memory, Window: 64, Sync: storage.SyncNever})
		c := s.NewSession()
		defer c.Close()
		for i := range n {
			if _, err := c.Enqueue([]byte("q"), testshape.Apply(storage.PutRequest{Body: fmt.Appendf(nil, "m%d", i), Delay: time.Minute})); err != nil {
				t.Fatal(err)
			}
		}
		if err := c.Commit(); err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * time.Minute)
		st := s.Stats()
		if st.Ready != n || st.MemoryBytes > memory {
			t.Fatalf("%d ready of %d, %d bytes of memory of %d", st.Ready, n, st.MemoryBytes, memory)
		}
		for i := range n {
			if got, _ := get(t, c, "q"); got != fmt.Sprintf("m%d", i) {
				t.Fatalf("get %d: got %q, want m%d", i, got, i)
			}
			ack(t, c, "q")
		}
	})
}

func heapBytes() int64 {
	var m runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}

// putQueues stores a message in each of n queues, until an error.
func putQueues(c *storage.Session, n int) (stored int, err error) {
	for i := range n {
		if _, err := c.Enqueue(fmt.Appendf(nil, "queue-%06d", i), storage.PutRequest{Body: []byte("x")}); err != nil {
			return i, err
		}
		if i%1000 == 999 || i == n-1 {
			if err := c.Commit(); err != nil {
				return i, err
			}
		}
	}
	return n, nil
}

// Queues count as memory, and are bounded: then a new one is refused, and those that exist go on.
func TestQueuesAreBounded(t *testing.T) {
	memory := testmode.Size[int64](8<<20, 2<<20)
	synctest.Test(t, func(t *testing.T) { testQueuesAreBounded(t, memory) })
}

func testQueuesAreBounded(t *testing.T, memory int64) {
	before := heapBytes()
	dir := t.TempDir()
	s := open(t, dir, storage.Options{Memory: memory, Sync: storage.SyncNever})
	c := s.NewSession()
	defer func() { c.Close() }()
	n, err := putQueues(c, 100_000)
	if !errors.Is(err, storage.ErrNoMemory) || int64(n) < memory/500 {
		t.Fatalf("queue %d: %v, want %v", n, err, storage.ErrNoMemory)
	}
	for i := 0; i < n; i += 10 {
		name := fmt.Sprintf("queue-%06d", i)
		put(t, c, name, "y")
		get(t, c, name)
		ack(t, c, name)
	}
	time.Sleep(20 * time.Second) // the memory of checkpoints is given back when the store is idle
	if took, counted := heapBytes()-before, s.Stats().MemoryBytes; took > counted+8<<20 {
		t.Errorf("%d queues take %d bytes, %d are counted", n, took, counted)
	}

	c.Close()
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	s = open(t, dir, storage.Options{Memory: memory / 4, Sync: storage.SyncNever}) // more queues than it takes now
	c = s.NewSession()
	put(t, c, "queue-000000", "z")
	get(t, c, "queue-000000")
	if _, err := c.Enqueue([]byte("another"), storage.PutRequest{}); !errors.Is(err, storage.ErrNoMemory) {
		t.Errorf("enqueue to one more queue: %v, want %v", err, storage.ErrNoMemory)
	}
}

// With the default of Options.Memory a store takes 200,000 queues, and starts again with them.
func TestManyQueues(t *testing.T) {
	queues := testmode.Size(200_000, 5000)
	dir := t.TempDir()
	s := open(t, dir, storage.Options{Sync: storage.SyncNever})
	c := s.NewSession()
	if n, err := putQueues(c, queues); err != nil {
		t.Fatalf("queue %d: %v", n, err)
	}
	c.Close()
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	s = open(t, dir, storage.Options{Sync: storage.SyncNever})
	c = s.NewSession()
	defer c.Close()
	for i := 0; i < queues; i += 1000 {
		name := fmt.Sprintf("queue-%06d", i)
		get(t, c, name)
		ack(t, c, name)
	}
	if got := s.Stats().Items; got != int64(queues*999/1000) {
		t.Errorf("%d messages are left, want %d", got, queues*999/1000)
	}
}

// Waits for queues that don't exist leave room for new queues.
func TestWaitsLeaveRoomForQueues(t *testing.T) {
	s := open(t, t.TempDir(), storage.Options{Memory: 1 << 20, Sync: storage.SyncNever})
	w := s.NewSession()
	defer w.Close()
	names := make([][]byte, 3000)
	for i := range names {
		names[i] = fmt.Appendf(nil, "missing%d", i)
	}
	waiter := w.Wait(names, make([]storage.ReserveOptions, len(names)), func() {})
	put(t, s.NewSession(), "new", "x")
	put(t, s.NewSession(), "missing0", "x")
	if _, d, ok, err := waiter.Take(); !ok || err != nil || string(d.Body) != "x" {
		t.Errorf("the waiting session got %q, %v, %v", d.Body, ok, err)
	}
}

var deadMany = flag.Int("dead", 20_000, "dead letters of TestDeadLettersCostNoMemory")

// Dead letters are on the disk only. They stay there while a run brings them back, as far as memory has no room.
func TestDeadLettersCostNoMemory(t *testing.T) {
	n, dir := testmode.Size(*deadMany, *deadMany/2), t.TempDir()
	o := storage.Options{Sync: storage.SyncNever, SegmentBytes: 64 << 20, Memory: max(1<<20, int64(n)*64)}
	s, err := storage.Open(dir, o)
	if err != nil {
		t.Fatal(err)
	}
	c := s.NewSession()
	began := time.Now()
	for i := range n {
		if _, err := c.Enqueue(q, testshape.Apply(storage.PutRequest{Body: fmt.Appendf(nil, "m%d %0100d", i, i)})); err != nil {
			t.Fatal(err)
		}
		d := reserve(t, c, storage.ReserveOptions{})
		if err := c.Fail(q, storage.Pick{Receipt: d.Receipt}, storage.Failure{How: queue.RetryNever, Text: fmt.Appendf(nil, "timeout after %d s", i)}); err != nil {
			t.Fatal(err)
		}
		if i%100 == 99 {
			if err := c.Commit(); err != nil {
				t.Fatal(err)
			}
		}
	}
	t.Logf("buried %d in %v", n, time.Since(began))
	if err := s.Checkpoint(t.Context()); err != nil {
		t.Fatal(err)
	}
	if st := s.Stats(); st.Dead != int64(n) || st.MemoryBytes > 100<<10 {
		t.Errorf("%d dead letters, %d bytes of memory", st.Dead, st.MemoryBytes)
	}
	c.Close()
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	began = time.Now()
	s = open(t, dir, o)
	t.Logf("started in %v", time.Since(began))
	began = time.Now()
	if r := carryOut(t, s, storage.ActionRequest{Queue: "q", State: storage.Dead, Expect: int64(n)}); r.Done != int64(n) || r.Error != "" {
		t.Errorf("redrive: got %+v, want %d done and no error", r, n)
	}
	took := time.Since(began)
	t.Logf("redriven in %v, %.0f a second", took, float64(n)/took.Seconds())
	if st := s.Stats(); st.Ready != int64(n) || st.MemoryBytes > st.MemoryLimit*5/4 {
		t.Errorf("%d ready, %d bytes of memory of %d", st.Ready, st.MemoryBytes, st.MemoryLimit)
	}
	wantInOrder(t, drain(t, s, "q"), n)
}

package storage_test

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/testmode"
	"qserver/storage"
)

func numberedQueue(i int) string { return fmt.Sprintf("%064d", i) }

// useQueue passes a message through a queue.
func useQueue(t *testing.T, c *storage.Session, name string) {
	t.Helper()
	put(t, c, name, "x")
	get(t, c, name)
	ack(t, c, name)
}

// The documented limit, scaled down: 200,000 queues with names of 64 bytes at a Memory of 64 MiB.
func TestUsedQueuesReachTheirLimit(t *testing.T) {
	const queues = 200_000 / 128
	dir, o := t.TempDir(), storage.Options{Memory: 64 << 20 / 128, Sync: storage.SyncNever}
	for range 2 {
		s := open(t, dir, o)
		c := s.NewSession()
		for i := range queues {
			useQueue(t, c, numberedQueue(i))
		}
		if n, err := putQueues(c, 2*queues); !errors.Is(err, storage.ErrNoMemory) || !s.Stats().QueuesFull {
			t.Fatalf("queue %d: %v, want a refusal", n, err)
		}
		useQueue(t, c, numberedQueue(0))
		c.Close()
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
	}
}

func TestWaitForNewQueueAmongMany(t *testing.T) {
	s := open(t, t.TempDir(), storage.Options{Memory: 1 << 20, Sync: storage.SyncNever})
	c, worker := s.NewSession(), s.NewSession()
	defer c.Close()
	defer worker.Close()
	for i := range 1000 { // more than may be awaited at once
		w := worker.Wait([][]byte{[]byte(numberedQueue(i))}, make([]storage.ReserveOptions, 1), func() {})
		put(t, c, numberedQueue(i), "x")
		if _, _, ok, err := w.Take(); !ok {
			t.Fatalf("the waiter of queue %d got nothing: %v", i, err)
		}
	}
}

func TestWaitOnManyNamesDoesNotStarveOthers(t *testing.T) {
	s := open(t, t.TempDir(), storage.Options{Memory: 1 << 20, Sync: storage.SyncNever})
	greedy, worker := s.NewSession(), s.NewSession()
	defer greedy.Close()
	defer worker.Close()
	names := make([][]byte, 1000)
	for i := range names {
		names[i] = []byte(numberedQueue(i))
	}
	greedy.Wait(names, make([]storage.ReserveOptions, len(names)), func() {})
	if s.Stats().LastWaitLimit.IsZero() {
		t.Error("the limit is not reported")
	}
	w, _ := wait(worker, storage.ReserveOptions{})
	putMany(t, s, "q", 1, 10)
	if _, _, ok, err := w.Take(); !ok {
		t.Errorf("the other waiter got nothing: %v", err)
	}
}

func TestEmptyQueuesAreRemovedQuickly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := open(t, t.TempDir(), storage.Options{Sync: storage.SyncNever, ForgetAfter: time.Second})
		c := s.NewSession()
		defer c.Close()
		for i := range 2000 {
			useQueue(t, c, numberedQueue(i))
		}
		time.Sleep(5 * time.Second)
		if st := s.Stats(); st.Queues != 0 || st.MemoryBytes < 0 || st.MemoryBytes > 100<<10 {
			t.Errorf("%d queues and %d bytes are left", st.Queues, st.MemoryBytes)
		}
	})
}

func TestLeasesDoNotStarveOtherQueues(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const limit, share = 1000, 800
		s := open(t, t.TempDir(), storage.Options{Memory: limit * 256, MaxHeld: 10, Sync: storage.SyncNever})
		c, worker := s.NewSession(), s.NewSession()
		defer c.Close()
		defer worker.Close()
		var receipts []uint64
		for range limit {
			put(t, c, "q", "x")
			brief := s.NewSession()
			if d, ok, err := brief.Reserve(q, storage.ReserveOptions{Lease: time.Hour}); err != nil {
				t.Fatal(err)
			} else if ok {
				receipts = append(receipts, d.Receipt)
			}
			brief.Close()
		}
		if st := s.Stats(); len(receipts) != share || st.HeldLimit != limit-share || st.LastReservationLimit.IsZero() {
			t.Fatalf("%d leases and %d refusals, the last at %v", len(receipts), st.HeldLimit, st.LastReservationLimit)
		}
		w := worker.Wait([][]byte{q}, make([]storage.ReserveOptions, 1), func() {})
		time.Sleep(5 * time.Second)
		useQueue(t, c, "other")
		if w.Done() {
			t.Fatal("the wait ended at the limit")
		}
		if err := errors.Join(c.Ack(q, storage.Pick{Receipt: receipts[0]}), c.Commit()); err != nil {
			t.Fatal(err)
		}
		time.Sleep(3 * time.Second)
		if _, _, ok, err := w.Take(); !ok {
			t.Errorf("the waiter got nothing after an ack: %v", err)
		}
	})
}

func TestSessionHoldsMessagesOfManyQueues(t *testing.T) {
	const queues = 1500
	s := open(t, t.TempDir(), storage.Options{Sync: storage.SyncNever})
	c := s.NewSession()
	defer c.Close()
	rng := testmode.Rand(t)
	for range 2 {
		order := rng.Perm(queues)
		for _, i := range order {
			put(t, c, numberedQueue(i), "x")
			get(t, c, numberedQueue(i))
		}
		workers, _ := s.Workers()
		if w := workers[0]; len(w.Held) != 100 || w.Held[99].Queue != numberedQueue(order[99]) || len(w.Queues) != 8 {
			t.Fatalf("worker: got %+v, want 8 queues and 100 held messages, the last from %s", w, numberedQueue(order[99]))
		}
		for _, i := range rng.Perm(queues) {
			ack(t, c, numberedQueue(i))
			wantCounts(t, s, numberedQueue(i), 0, 0, 0)
		}
	}
}

func TestWorkersShareATag(t *testing.T) {
	s := open(t, t.TempDir(), storage.Options{Sync: storage.SyncNever})
	tag := []byte("same")
	workers, ids := make([]*storage.Session, 100), make([]uint64, 100)
	for i := range workers {
		workers[i] = s.NewSession()
		defer workers[i].Close()
		ids[i] = put(t, workers[i], "q", "x")
		reserve(t, workers[i], storage.ReserveOptions{Tag: tag})
	}
	for _, i := range testmode.Rand(t).Perm(len(workers)) {
		c := workers[i]
		if d := reserve(t, c, storage.ReserveOptions{Tag: tag}); d.ID != ids[i] {
			t.Fatalf("worker %d got message %d, want its own, %d", i, d.ID, ids[i])
		}
		if err := errors.Join(c.Ack(q, storage.Pick{Tag: tag}), c.Commit()); err != nil {
			t.Fatal(err)
		}
	}
	wantCounts(t, s, "q", 0, 0, 0)
}

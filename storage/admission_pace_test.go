package storage_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/testmode"
	"qserver/storage"
	"qserver/storage/queue"
)

// A checkpoint that never runs slows down failures. It does not stop them, and acks do not notice it.
func TestWorkersGoOnWithoutCheckpoint(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, err := storage.OpenPassive(t.TempDir(), storage.Options{Memory: 256 << 10, Sync: storage.SyncNever, MinFreeDisk: 1})
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close()
		putMany(t, s, "q", 100, 1)
		c := s.NewSession()
		defer c.Close()
		var announced time.Time
		c.OnWait = func() { announced = time.Now() }
		fail := func(f storage.Failure) (began time.Time) {
			reserve(t, c, storage.ReserveOptions{})
			began, announced = time.Now(), time.Time{}
			if err := errors.Join(c.Fail(q, storage.Pick{}, f), c.Commit()); err != nil {
				t.Fatal(err)
			}
			return began
		}
		for !s.Stats().MessagesFull {
			fail(storage.Failure{Text: stackTrace(0), How: queue.RetryAfterDelay, Delay: time.Hour})
		}

		began := fail(storage.Failure{Text: stackTrace(0)})
		if took := time.Since(began); took != 2*time.Second || !announced.Equal(began) {
			t.Errorf("the failure took %v, and OnWait was called at %v; want 2s and %v", took, announced, began)
		}
		began = time.Now()
		reserve(t, c, storage.ReserveOptions{})
		if i, err := c.Info(q, storage.Pick{}); err != nil || len(i.Error) != 100 || i.Deliveries != 1 {
			t.Errorf("an error of %d bytes after %d attempts: %v; want 100 bytes after 1", len(i.Error), i.Deliveries, err)
		}
		if ack(t, c, "q"); time.Since(began) > 0 {
			t.Errorf("a get and an ack took %v", time.Since(began))
		}
	})
}

// Waiting for a checkpoint that works costs no part of an error.
func TestPacedFailuresKeepTheirErrors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const n = 300
		s := open(t, t.TempDir(), storage.Options{Memory: 256 << 10, Sync: storage.SyncNever, SegmentBytes: 32 << 20})
		w := newLoadClient(t, s)
		w.enqueue(n, emptyJob)
		w.each(n, func(i int, p storage.Pick) error {
			return w.c.Fail(q, p, storage.Failure{Text: stackTrace(i), How: queue.RetryAfterDelay, Delay: time.Minute})
		})
		w.commit()
		time.Sleep(2 * time.Minute)
		w.each(n, func(i int, p storage.Pick) error {
			if info, err := w.c.Info(q, p); err != nil || string(info.Error) != string(stackTrace(i)) {
				return fmt.Errorf("an error of %d bytes, want %d: %v", len(info.Error), queue.MaxError, err)
			}
			return w.c.Ack(q, p)
		})
	})
}

// Whatever is counted is subtracted again.
func TestEmptyStoreCountsNoMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rng := rand.New(rand.NewPCG(testmode.Seed(t), 1))
		s := open(t, t.TempDir(), storage.Options{Memory: 512 << 10, Window: 16, Sync: storage.SyncNever})
		for range 20 {
			c := s.NewSession()
			c.SetClient(storage.Client{Name: "worker"})
			for i := range 100 {
				randomStep(t, rng, c)
				if i%10 == 0 {
					if _, _, err := c.Reserve([]byte("a"), storage.ReserveOptions{Lease: 5 * time.Second, Tag: distinct(i, 200)}); err != nil {
						t.Fatal(err)
					}
				}
			}
			c.Close()
			time.Sleep(time.Duration(rng.IntN(2)) * time.Second)
		}
		if _, err := s.PurgeAll(); err != nil {
			t.Fatal(err)
		}
		time.Sleep(10 * time.Second)
		if messages, reservations := storage.EvictableAndReservedBytes(s); messages < 0 || messages > 8 || reservations != 0 { // one word of a bitmap may stay
			t.Errorf("%d bytes of messages and %d of reservations are counted", messages, reservations)
		}
	})
}

// Recurring jobs that an older version or a larger -memory has accepted stay, and do not take the room of queues.
func TestSchedulesBeyondTheirShare(t *testing.T) {
	dir, job := t.TempDir(), storage.RecurringJob{Queue: "q", Line: "@daily", Body: make([]byte, 64<<10)}
	s := open(t, dir, storage.Options{Sync: storage.SyncNever})
	for i := range 30 {
		job.Name = fmt.Sprint(i)
		if err := s.SetRecurringJob(job); err != nil {
			t.Fatal(err)
		}
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	s = open(t, dir, storage.Options{Memory: 1 << 20, Sync: storage.SyncNever})
	_, err := s.RunRecurringJob("0")
	if err := errors.Join(err, s.PauseRecurringJob("1", true), s.RemoveRecurringJob("2"), s.SetRecurringJob(job)); err != nil {
		t.Error(err)
	}
	wantCounts(t, s, "q", 1, 1, 0)
	job.Name = "another"
	if err := s.SetRecurringJob(job); !errors.Is(err, storage.ErrNoMemory) || !strings.Contains(err.Error(), "recurring jobs and their bodies may take 640KiB") {
		t.Errorf("one more: %v", err)
	}
}

package storage_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/testdisk"
	"qserver/storage"
	"qserver/storage/settings"
)

func inAnyQueue(string) bool { return true }

// cancel cancels importBatch in the named queues, or in all, and returns those that it has spared.
func (w *batchWorld) cancel(queues ...string) (spared []string) {
	w.Helper()
	result, err := w.c.CancelBatch(importBatch, 0, func(name string) bool {
		return len(queues) == 0 || slices.Contains(queues, name)
	})
	w.do(err)
	return result.Spared
}

func (w *batchWorld) joinIn(queue string, p storage.PutRequest) error {
	p.Join = importBatch
	_, err := w.c.Enqueue([]byte(queue), p)
	return err
}

// withoutRemoval restarts the store without its background work, so that canceled members stay until they are met.
func (w *batchWorld) withoutRemoval() {
	w.c.Close()
	noError(w.T, w.s.Close())

	s, err := storage.OpenPassive(w.dir, storage.Options{Memory: 1 << 20, SegmentBytes: 1 << 20, MinFreeDisk: 1})
	noError(w.T, err)
	w.Cleanup(func() { noError(w.T, s.Close()) })
	w.s, w.c = s, s.NewSession()
}

func (w *batchWorld) set(queue, name, value string) {
	w.do(w.s.ChangeSettings(settings.Scope{Name: queue}, func(v *settings.Values) error { return v.Parse(name, value) }))
}

func (w *batchWorld) wantLeft(queue string, want ...string) {
	w.Helper()
	if got := drain(w.T, w.s, queue); !slices.Equal(got, want) {
		w.Fatalf("%s delivers %q, want %q", queue, got, want)
	}
}

func allRemoved(count int) string {
	return fmt.Sprintf("aborted done=0 dead=0 removed=%d false", count)
}

var bystander = storage.PutRequest{Body: []byte("bystander")}

func TestCancelRemovesMembersInEveryState(t *testing.T) {
	withBatch(t, func(w *batchWorld) {
		const cold = 600
		for range cold {
			noError(w.T, w.joinIn("long", storage.PutRequest{Body: make([]byte, 2000)}))
			noError(w.T, w.joinIn("long", storage.PutRequest{Delay: time.Hour}))
		}
		putReq(w.T, w.c, "long", bystander)

		ordered := storage.PutRequest{Group: "g", GroupLimit: settings.GroupOrdered}
		w.set("q", "backoff", "fixed:1h")
		w.join(ordered)
		w.do(w.c.Fail(q, w.take(), storage.Failure{Text: []byte("holds its group")}))
		ordered.Body = bystander.Body
		w.do(w.enqueue(ordered))

		w.join(storage.PutRequest{})
		running := w.take()
		w.do(w.joinIn("full", storage.PutRequest{}))
		w.set("full", "max_reserved", "1")
		w.do(w.joinIn("paused", storage.PutRequest{}))
		w.do(w.s.ChangeSettings(settings.Scope{Name: "paused"}, func(v *settings.Values) error {
			v.Has, v.Pause = v.Has|settings.HasPause, settings.Pause{Reserve: true, Enqueue: true}
			return nil
		}))
		w.do(w.c.CloseBatch(importBatch))

		w.cancel()
		if err := w.c.Ack(q, running); err == nil || !w.c.WasCanceled(running.Receipt) {
			w.Errorf("the ack of a running member: %v, canceled: %v", err, w.c.WasCanceled(running.Receipt))
		}
		w.do(nil)
		w.wantCallbacks(allRemoved(2*cold + 4))
		w.wantLeft("long", "bystander")
		w.wantLeft("q", "bystander")

		time.Sleep(2 * time.Second)
		w.restart(0)
		if left := storage.CanceledBatches(w.s); left != 0 {
			w.Errorf("%d cancellations outlive their batches", left)
		}
	})
}

func TestCanceledMembersAreInertUntilRemoved(t *testing.T) {
	withBatch(t, func(w *batchWorld) {
		w.join(storage.PutRequest{})
		w.bury()
		w.join(storage.PutRequest{Mode: storage.PutAdd, Key: "cold"})
		w.join(storage.PutRequest{Delay: time.Second})
		w.join(storage.PutRequest{Delay: time.Hour})
		w.withoutRemoval()
		w.join(storage.PutRequest{Mode: storage.PutAdd, Key: "fresh"})
		w.cancel()
		if st := w.s.Stats(); st.Synced < storage.Staged(w.s) {
			w.Errorf("the log is synced up to %d of %d", st.Synced, storage.Staged(w.s))
		}

		for _, key := range []string{"cold", "fresh"} {
			w.do(w.enqueue(storage.PutRequest{Mode: storage.PutAdd, Key: key, Body: []byte(key)}))
		}
		noError(w.T, storage.Abandon(w.s))
		w.withoutRemoval()
		for _, err := range []error{
			w.joinIn("q", storage.PutRequest{}), w.joinIn("new", storage.PutRequest{Retry: true}), w.c.DeleteBatch(importBatch),
		} {
			if !errors.Is(err, storage.ErrBatchAborted) {
				w.Errorf("got %v, want %v", err, storage.ErrBatchAborted)
			}
		}
		w.wantLeft("q", "cold", "fresh")

		// A waiting get gets neither a member that comes due nor one that is redriven.
		waiter, _ := wait(w.c, storage.ReserveOptions{})
		time.Sleep(2 * time.Second)
		noError(w.T, storage.RunTimers(w.s))
		if moved, err := storage.Move(w.s, storage.Dead, "q", "q", nil, 1); moved != 1 {
			w.Fatalf("redrove %d: %v", moved, err)
		}
		if _, d, ok, err := waiter.Take(); ok || err != nil {
			w.Fatalf("the waiting get has %+v, %v", d, err)
		}

		if moved, err := storage.Move(w.s, storage.Delayed, "q", "elsewhere", nil, 1); moved != 1 {
			w.Fatalf("moved %d: %v", moved, err)
		}
		if st := w.s.Stats(); st.TotalExpired+st.DeadExpired != 0 {
			w.Errorf("%d canceled members count as expired", st.TotalExpired+st.DeadExpired)
		}
		w.restart(0)
		w.wantCallbacks(allRemoved(5))
	})
}

func TestCancelSparesForbiddenQueues(t *testing.T) {
	withBatch(t, func(w *batchWorld) {
		w.join(storage.PutRequest{})
		w.do(w.joinIn("mine", storage.PutRequest{}))

		// A member joins from another queue while the permissions are checked.
		other := w.s.NewSession()
		defer other.Close()
		result, err := w.c.CancelBatch(importBatch, 0, func(name string) bool {
			_, _ = other.Enqueue([]byte("late"), storage.PutRequest{Join: importBatch, Dedup: []byte("once")})
			return name == "mine"
		})
		if w.do(err); !slices.Equal(result.Spared, []string{"late", "q"}) {
			w.Fatalf("spared %q, want late and q", result.Spared)
		}

		w.restart(0)
		running := w.take()
		w.join(storage.PutRequest{Retry: true})
		w.do(w.c.AckFailed(q, running, []byte("retried by a copy")))
		if err := w.joinIn("q", storage.PutRequest{}); !errors.Is(err, storage.ErrBatchAborted) {
			w.Errorf("a new member: got %v, want %v", err, storage.ErrBatchAborted)
		}
		w.wantCallbacks()
		wantCounts(w.T, w.s, "mine", 0, 0, 0)

		if spared := w.cancel("late"); !slices.Equal(spared, []string{"q"}) {
			w.Fatalf("spared %q, want q", spared)
		}
		if spared := w.cancel("q"); spared != nil {
			w.Fatalf("spared %q, want none", spared)
		}
		w.wantCallbacks(allRemoved(3))
	})
}

func TestCancelHitsOnlyItsBatch(t *testing.T) {
	withBatch(t, func(w *batchWorld) {
		oldID, _ := w.s.BatchID(importBatch)
		w.join(storage.PutRequest{Body: []byte("dead member")})
		w.bury()

		// The cancellation outlives its batch, as it does under a master of release 1.8.
		w.withoutRemoval()
		w.cancel()
		w.do(w.c.DeleteBatch(importBatch))
		w.do(w.c.OpenBatch(importBatch, storage.PutRequest{}, 0))
		w.join(bystander)
		if _, err := w.c.CancelBatch(importBatch, oldID, inAnyQueue); !errors.Is(err, storage.ErrNotFound) {
			w.Errorf("with the old ID: got %v, want %v", err, storage.ErrNotFound)
		}
		if moved, err := storage.Move(w.s, storage.Dead, "q", "q", nil, 1); moved != 1 || storage.CanceledBatches(w.s) != 1 {
			w.Fatalf("redrove %d, with %d cancellations: %v", moved, storage.CanceledBatches(w.s), err)
		}
		w.wantLeft("q", "dead member", "bystander")
	})
}

func TestCancelManyBatchesAndQueues(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const batches, queues, running = 40, 200, 1500
		w := &batchWorld{T: t, s: open(t, t.TempDir(), storage.Options{Sync: storage.SyncNever})}
		w.c = w.s.NewSession()
		w.do(w.c.OpenBatch(importBatch, storage.PutRequest{}, 0))
		for i := range queues {
			noError(t, w.joinIn(fmt.Sprint("q", i), storage.PutRequest{}))
		}

		var receipts []uint64
		for range running {
			w.join(storage.PutRequest{})
			worker := w.s.NewSession()
			defer worker.Close()
			receipts = append(receipts, reserve(t, worker, storage.ReserveOptions{}).Receipt)
		}
		w.cancel()
		if i := slices.IndexFunc(receipts, func(r uint64) bool { return !w.c.WasCanceled(r) }); i >= 0 {
			t.Errorf("running member %d is not canceled", i)
		}
		w.wantCallbacks()
		if info, err := w.c.Batch(importBatch); err != nil || info.Pending != running || info.Stopping != running {
			t.Errorf("%d members are pending and %d stopping, %v; want %d", info.Pending, info.Stopping, err, running)
		}
		for _, receipt := range receipts {
			_ = w.c.Ack(q, storage.Pick{Receipt: receipt})
		}
		w.do(nil)
		w.wantCallbacks(allRemoved(queues + running))

		for i := range batches {
			name := storage.BatchName{Queue: "callbacks", Name: fmt.Sprint(i)}
			w.do(errors.Join(w.c.OpenBatch(name, storage.PutRequest{}, 0), w.enqueue(storage.PutRequest{Join: name})))
			_, err := w.c.CancelBatch(name, 0, inAnyQueue)
			w.do(err)
		}
		time.Sleep(2 * time.Second)
		w.wantCallbacks(slices.Repeat([]string{allRemoved(1)}, batches)...)
	})
}

func TestConcurrentCancelsOutrunRetries(t *testing.T) {
	const members = 300
	w := &batchWorld{T: t, s: open(t, t.TempDir(), storage.Options{Sync: storage.SyncNever})}
	w.c = w.s.NewSession()
	w.set("q", "backoff", "fixed:2ms")
	w.do(w.c.OpenBatch(importBatch, storage.PutRequest{}, 0))
	for range members {
		w.join(storage.PutRequest{})
	}

	var clients sync.WaitGroup
	var canceled atomic.Bool
	var attempts atomic.Int64
	for range 4 {
		clients.Go(func() {
			c := w.s.NewSession()
			defer c.Close()
			for len(batchStatuses(w.s)) > 0 && attempts.Load() < members {
				if d, ok, _ := c.Reserve(q, storage.ReserveOptions{}); ok {
					attempts.Add(1)
					_ = c.Fail(q, storage.Pick{Receipt: d.Receipt}, storage.Failure{}) // it may be canceled by now
				}
				_ = c.Commit()
			}

			_, err := c.CancelBatch(importBatch, 0, inAnyQueue)
			if err := errors.Join(err, c.Commit()); err != nil && !errors.Is(err, storage.ErrNotFound) {
				t.Error(err)
			}
			canceled.Store(true)
		})
	}
	for over := false; !over; over = len(batchStatuses(w.s)) == 0 {
		tooLate := canceled.Load()
		if d, ok, err := w.c.Reserve(q, storage.ReserveOptions{}); err != nil || (ok && tooLate) {
			t.Fatalf("after the cancellation, a get has %+v, %v", d, err)
		} else if ok {
			_ = w.c.Fail(q, storage.Pick{Receipt: d.Receipt}, storage.Failure{})
		}
		w.do(nil)
	}
	clients.Wait()

	w.do(storage.Flush(w.s))
	if results, err := takeCallbacks(w.s); err != nil || len(results) != 1 || results[0].Removed != members {
		t.Errorf("got the callbacks %+v, %v, want one with %d removed", results, err, members)
	}
}

func TestCancelContinuesWhereverTheLogEnds(t *testing.T) {
	withBatch(t, func(w *batchWorld) {
		w.s.Retention().Retain("2", 0)
		w.join(storage.PutRequest{})
		running := reserve(w.T, w.c, storage.ReserveOptions{Lease: time.Hour})
		w.join(storage.PutRequest{Delay: time.Hour})
		w.do(w.joinIn("other", storage.PutRequest{}))
		w.do(errors.Join(w.enqueue(bystander), storage.LogLeases(w.s)))

		canceledAt := w.s.Position().LSN + 2 // the abort comes first
		w.cancel()
		time.Sleep(2 * time.Second)
		runningUntil := w.s.Position().LSN
		_ = w.c.Ack(q, storage.Pick{Receipt: running.Receipt})
		w.do(nil)
		synctest.Wait()
		w.do(w.s.Sync())

		for lsn := canceledAt; lsn <= w.s.Position().LSN; lsn++ {
			next := &batchWorld{T: w.T, s: openSlave(w.T, w.TempDir(), smallLog)}
			shipUpTo(w.T, w.s, next.s, lsn)
			noError(w.T, next.s.Promote())
			next.wantLeft("q", "bystander")
			time.Sleep(2 * time.Second)

			c := next.s.NewSession()
			if lsn <= runningUntil {
				next.wantCallbacks()
				_ = c.Ack(q, storage.Pick{Receipt: running.Receipt})
				noError(w.T, c.Commit())
			}
			next.wantCallbacks(allRemoved(3))
			if !c.WasCanceled(running.Receipt) {
				w.Errorf("log cut at %d: the running member's worker does not learn that it was canceled", lsn)
			}
			c.Close()
			noError(w.T, storage.Abandon(next.s))
		}
	})
}

// The members are not in the tree yet, and it has no space for them, so their removal cannot find them.
func TestCancelReportsThatTheDiskIsFull(t *testing.T) {
	disk, _ := testdisk.Small(t, 64<<20)
	synctest.Test(t, func(t *testing.T) {
		options := storage.Options{SegmentBytes: 8 << 20, MinFreeDisk: 1, Sync: storage.SyncNever}
		w := &batchWorld{T: t, s: open(t, filepath.Join(disk, "data"), options)}
		w.c = w.s.NewSession()
		defer w.c.Close()

		w.do(w.c.OpenBatch(importBatch, storage.PutRequest{}, 0))
		for range 2000 {
			w.do(w.joinIn("q", storage.PutRequest{Body: make([]byte, 1000)}))
		}
		other := filepath.Join(disk, "other")
		fillDisk(t, other)
		w.cancel()

		time.Sleep(5 * time.Second)
		info, err := w.c.Batch(importBatch)
		if err != nil || info.Pending == 0 || !strings.Contains(info.Refusal, "disk full") {
			t.Errorf("%d members are pending with the refusal %q, %v; want some, and a full disk", info.Pending, info.Refusal, err)
		}

		noError(t, os.Remove(other))
		time.Sleep(time.Minute)
		if left := batchStatuses(w.s); len(left) > 0 {
			t.Errorf("with free space, the batches are %v, want none", left)
		}
	})
}

func TestCancelOnFullDisk(t *testing.T) {
	disk, _ := testdisk.Small(t, 24<<20)
	w := &batchWorld{T: t, s: open(t, filepath.Join(disk, "data"), smallOptions())}
	w.c = w.s.NewSession()
	defer w.c.Close()
	w.do(w.c.OpenBatch(importBatch, storage.PutRequest{}, 0))
	w.join(storage.PutRequest{})
	running := w.take()

	for {
		err := w.joinIn("q", storage.PutRequest{Body: make([]byte, 50)})
		if errors.Is(err, storage.ErrDiskFull) {
			break
		}
		noError(t, err)
	}
	w.cancel()
	if err := w.c.Release(q, running, 0); !errors.Is(err, storage.ErrReceiptOver) {
		t.Errorf("the release of a running member: got %v, want %v", err, storage.ErrReceiptOver)
	}
	w.do(nil)

	// The removals of gets do not wait for log space.
	waitFor(t, "the callback", func() bool {
		for range 100 {
			if d, ok, err := w.c.Reserve(q, storage.ReserveOptions{}); ok || err != nil {
				t.Fatalf("a get has %+v, %v", d, err)
			}
		}
		return len(batchStatuses(w.s)) == 0
	})
	wantCounts(t, w.s, "q", 0, 0, 0)
}

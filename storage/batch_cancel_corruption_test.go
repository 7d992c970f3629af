package storage_test

import (
	"fmt"
	"syscall"
	"testing"
	"time"

	"qserver/storage"
	"qserver/storage/datadir"
)

// joinAndStop adds members to q whose bodies start with their number, and closes the store.
func (w *batchWorld) joinAndStop(count, size int) {
	for i := range count {
		w.join(storage.PutRequest{Body: fmt.Appendf(nil, "m%d of q %*s", i, size, "")})
	}
	w.c.Close()
	noError(w.T, w.s.Close())
}

// A removal from a stopped queue could make a checkpoint need the bad page.
func TestCancelWaitsForAStoppedQueue(t *testing.T) {
	withBatch(t, func(w *batchWorld) {
		w.do(w.joinIn("healthy", storage.PutRequest{}))
		w.joinAndStop(2*badPageJobs, 1000)
		w.s = open(w.T, w.dir, storage.Options{})
		w.c = w.s.NewSession()
		time.Sleep(30 * time.Second) // past the work that follows a start

		heal := failPageWith(w.T, w.dir, "m400 of q")
		defer heal()
		reader := w.s.NewSession()
		for delivered := true; delivered; {
			_, delivered = get(w.T, reader, "q")
		}
		reader.Close()
		wantStopped(w.T, w.s, "q", syscall.EIO)

		w.cancel()
		time.Sleep(time.Minute)
		wantCounts(w.T, w.s, "healthy", 0, 0, 0)
		wantCounts(w.T, w.s, "q", 2*badPageJobs, 2*badPageJobs, 0)

		heal()
		time.Sleep(time.Minute)
		w.wantCallbacks(allRemoved(2*badPageJobs + 1))
	})
}

func TestCancelRemovesAQuarantinedMember(t *testing.T) {
	withBatch(t, func(w *batchWorld) {
		const members = 70 // most of the bodies leave memory
		w.withoutRemoval()
		for i := range members {
			w.join(storage.PutRequest{Body: fmt.Appendf(nil, "m%d of q %10000s", i, "")})
		}
		flip(w.T, segments(w.T, w.dir)[0], "m10 of q")
		if got, damaged := drainPast(w.T, w.s); got != members-1 || damaged != 1 {
			w.Fatalf("%d members and %d errors, want %d and 1", got, damaged, members-1)
		}

		w.cancel()
		wantCounts(w.T, w.s, "q", 0, 0, 0)
		if info, err := w.c.Batch(importBatch); err != nil || info.Pending != 0 || info.Removed != 1 {
			w.Errorf("got %+v, %v, want it removed", info.BatchStatus, err)
		}
		noError(w.T, storage.Abandon(w.s)) // a checkpoint would fail on the corrupt record
	})
}

// No record can name a message whose row is corrupt, so only a purge or a repair removes it.
func TestCancelPassesACorruptRow(t *testing.T) {
	withBatch(t, func(w *batchWorld) {
		w.joinAndStop(5, 100)
		flip(w.T, datadir.TreePath(w.dir), "m2 of q")
		w.start()

		w.cancel()
		w.wantCallbacks()
		if purged, err := w.s.Purge(q); purged != 1 || err != nil {
			w.Fatalf("purged %d, %v, want only the corrupt one", purged, err)
		}
		w.wantCallbacks(allRemoved(5))
	})
}

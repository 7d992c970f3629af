package storage_test

import (
	"errors"
	"fmt"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/faultfs"
	"qserver/e2e/support/testdisk"
	"qserver/storage"
	"qserver/storage/datadir"
)

// Only a checkpoint frees memory, so enqueues must not wait for it while checkpoints fail.
func TestEnqueuesDoNotHangOnFailingCheckpoint(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs := faultfs.New()
		s := open(t, t.TempDir(), storage.Options{FS: fs, Memory: 256 << 10})
		c := s.NewSession()
		defer c.Close()
		var repaired atomic.Bool
		time.AfterFunc(time.Minute, func() { repaired.Store(true) })
		fs.Inject(func(o faultfs.Op) error {
			if o.Kind == faultfs.Read && !repaired.Load() {
				return syscall.EMFILE // an I/O error that lasts would fail the store
			}
			return nil
		})
		var err error
		for err == nil && !repaired.Load() {
			_, err = c.Enqueue([]byte("q"), storage.PutRequest{})
			err = errors.Join(err, c.Commit())
		}
		if !errors.Is(err, storage.ErrNoMemory) || s.Writable() == nil {
			t.Errorf("Enqueue returns %v and Writable %v, want ErrNoMemory", err, s.Writable())
		}
		time.Sleep(2 * time.Minute)
		put(t, c, "q", "job")
	})
}

// Each attempt would take the space that acks need.
func TestSnapshotThatCannotFitIsNotTried(t *testing.T) {
	dir, resize := testdisk.Small(t, 128<<20)
	s := open(t, dir, storage.Options{SegmentBytes: 1 << 20})
	putMany(t, s, "q", 2000, 10_000)
	if err := s.Checkpoint(t.Context()); err != nil {
		t.Fatal(err)
	}
	free, total, _ := datadir.Space(dir)
	resize(total - free + 10<<20)
	var written int64
	_, err := s.WriteSnapshot("2", func(done, _ int64) error {
		written = max(written, done)
		return nil
	})
	if !errors.Is(err, syscall.ENOSPC) || written > 0 {
		t.Errorf("got %v after %d bytes, want ENOSPC at once", err, written)
	}
}

// A replica with less memory than its master must reach the acks that free it.
func TestReplicaWithoutMemoryAppliesAcks(t *testing.T) {
	master := open(t, t.TempDir(), storage.Options{Sync: storage.SyncNever})
	master.Retention().Retain("2", 0)
	slave := openSlave(t, t.TempDir(), storage.Options{Sync: storage.SyncNever, Memory: 64 << 10})
	c := master.NewSession()
	defer c.Close()
	const queues = 1000
	for i := range queues { // each queue keeps a timer in memory
		putReq(t, c, fmt.Sprint(i), storage.PutRequest{Delay: time.Hour, Expire: time.Now().Add(2 * time.Hour)})
	}
	put(t, c, "q", "job")
	drain(t, master, "q")
	ship(t, master, slave, 4<<10)
	agree(t, master, slave)
}

package storage_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"qserver/storage"
	"qserver/storage/datadir"
	"qserver/storage/offline"
	"qserver/storage/queue"
	"qserver/storage/replica"
	"qserver/storage/ulog"
)

var otherBatch = storage.BatchName{Queue: "callbacks", Name: "other"}

// moveToSlave replaces the store with a slave that has all its records.
func (w *batchWorld) moveToSlave() {
	w.dir = w.TempDir()
	slave := openSlave(w.T, w.dir, storage.Options{DedupWindow: time.Hour})
	ship(w.T, w.s, slave, 1<<20)
	if _, err := slave.TakeOver(true); err != nil {
		w.Fatal(err)
	}
	w.s, w.c = slave, slave.NewSession()
}

func TestSkippedJobCountsUnlessItIsAMember(t *testing.T) {
	byID := storage.PutRequest{Dedup: []byte("id")}
	byKey := storage.PutRequest{Mode: storage.PutAdd, Key: "k"}
	byBoth := storage.PutRequest{Mode: storage.PutAdd, Key: "k", Dedup: []byte("id")}
	retry := storage.PutRequest{Mode: storage.PutAdd, Dedup: []byte("id"), Retry: true}

	for name, tt := range map[string]struct {
		first, again storage.PutRequest
		firstJoins   storage.BatchName
		wantErr      error
		wantRemoved  int64
	}{
		"resent member":          {byID, byID, importBatch, nil, 0},
		"resent member with key": {byBoth, byBoth, importBatch, nil, 0},
		"resent retry":           {retry, retry, importBatch, storage.ErrMemberResent, 0},
		"key of a member":        {byKey, byKey, importBatch, storage.ErrKeyExists, 0},
		"ID in another batch":    {byID, byID, otherBatch, nil, 1},
		"ID outside any batch":   {byID, retry, storage.BatchName{}, storage.ErrMemberResent, 1},
		"key in another batch":   {byKey, byKey, otherBatch, storage.ErrKeyExists, 1},
		"key outside any batch":  {byKey, byBoth, storage.BatchName{}, storage.ErrKeyExists, 1},
	} {
		t.Run(name, func(t *testing.T) {
			withBatch(t, func(w *batchWorld) {
				w.do(w.c.OpenBatch(otherBatch, storage.PutRequest{}, 0))
				tt.first.Join, tt.again.Join = tt.firstJoins, importBatch
				if err := w.enqueue(tt.first); err != nil { // the first repetition finds it uncommitted
					w.Fatal(err)
				}

				checkpoint := func() { w.do(w.s.Checkpoint(w.Context())) }
				for step, next := range []func(){func() {}, w.moveToSlave, checkpoint, func() { w.restart(0) }, func() {}} {
					if err := w.enqueue(tt.again); err != tt.wantErr {
						w.Fatalf("step %d: got %v, want %v", step, err, tt.wantErr)
					}
					w.do(nil)
					if got := batchStatuses(w.s)[importBatch]; got.Removed != tt.wantRemoved || got.Total != 1 {
						w.Fatalf("step %d: got %#v, want one job, and %d removed", step, got, tt.wantRemoved)
					}
					wantCounts(w.T, w.s, "q", 1, 1, 0)
					next()
				}
			})
		})
	}
}

func TestRerunUnderTheSameNameDoesNotSucceed(t *testing.T) {
	withBatch(t, func(w *batchWorld) {
		w.join(storage.PutRequest{Dedup: []byte("row1")})
		w.do(w.c.DeleteBatch(importBatch))

		w.do(w.c.OpenBatch(importBatch, storage.PutRequest{}, 0))
		w.join(storage.PutRequest{Dedup: []byte("row1")})
		w.do(w.c.CloseBatch(importBatch))
		w.wantCallbacks(oneRemoved)
	})
}

func TestSkippedJobCanBeEnqueuedOnceItsKeyIsFree(t *testing.T) {
	withBatch(t, func(w *batchWorld) {
		w.do(w.enqueue(storage.PutRequest{Key: "k"}))
		member := storage.PutRequest{Mode: storage.PutAdd, Key: "k", Dedup: []byte("id"), Join: importBatch}
		if err := w.enqueue(member); err != storage.ErrKeyExists {
			w.Fatalf("got %v, want ErrKeyExists", err)
		}

		w.do(w.c.Ack(q, w.take()))
		w.join(member)
		wantCounts(w.T, w.s, "q", 1, 1, 0)
	})
}

func TestMemberThatHasExpiredOnArrivalCounts(t *testing.T) {
	for _, mode := range []storage.PutMode{storage.PutSet, storage.PutAdd} {
		withBatch(t, func(w *batchWorld) {
			w.join(storage.PutRequest{Mode: mode, Expire: time.Now().Add(-time.Second)})
			w.do(w.c.CloseBatch(importBatch))
			w.wantCallbacks(oneRemoved)
		})
	}
}

// Each case stops a master that has an open batch and a closed one, and returns the directory to continue from.
func TestPossibleLossAbortsBatches(t *testing.T) {
	stopped := func(t *testing.T, s *storage.Store, dir string) string {
		noErrors(t, s.Close())
		return dir
	}
	crashed := func(t *testing.T, s *storage.Store, dir string) string {
		noErrors(t, storage.Abandon(s))
		return dir
	}
	killed := func(t *testing.T, s *storage.Store, dir string) string {
		if mark, err := os.ReadFile(filepath.Join(crashed(t, s, dir), "incomplete")); err == nil && len(mark) == 0 {
			t.Skip("this system cannot identify a mount")
		}
		return dir
	}
	// Defrag would consume a writeback error, so it must decide about the mark itself.
	defragged := func(t *testing.T, s *storage.Store, dir string) string {
		_, _, err := offline.Defrag(killed(t, s, dir), nil)
		noErrors(t, err)
		if marked, err := datadir.IsMarkedIncomplete(dir, ulog.OS{}); marked || err != nil {
			t.Errorf("got %v, %v, want no mark", marked, err)
		}
		return dir
	}
	// A reboot or a new mount shows as another value in the mark.
	crashedWithNew := func(field string) func(*testing.T, *storage.Store, string) string {
		return func(t *testing.T, s *storage.Store, dir string) string {
			path := filepath.Join(crashed(t, s, dir), "incomplete")
			mark, err := os.ReadFile(path)
			noErrors(t, err, os.WriteFile(path, bytes.Replace(mark, []byte(field), []byte(field+"0"), 1), 0o600))
			return dir
		}
	}
	copied := func(t *testing.T, s *storage.Store, _ string) string {
		dir := t.TempDir()
		noErrors(t, s.SnapshotTo(t.Context(), filepath.Join(dir, "tree")))
		return dir
	}
	slaveAfter := func(finish func(slave *storage.Store) error) func(*testing.T, *storage.Store, string) string {
		return func(t *testing.T, s *storage.Store, _ string) string {
			dir := t.TempDir()
			slave := openSlave(t, dir, storage.Options{})
			ship(t, s, slave, 1<<20)
			noErrors(t, finish(slave), storage.Abandon(slave))
			return dir
		}
	}

	for name, tt := range map[string]struct {
		sync        storage.SyncMode
		stop        func(t *testing.T, s *storage.Store, dir string) string
		wantAborted bool
	}{
		"restart":                {storage.SyncNever, stopped, false},
		"crash, enqueues synced": {storage.SyncEnqueue, crashed, false},
		"crash, sync=interval":   {storage.SyncInterval, killed, false},
		"crash, sync=never":      {storage.SyncNever, killed, false},
		"crash, then defrag":     {storage.SyncNever, defragged, false},
		"reboot":                 {storage.SyncInterval, crashedWithNew("boot="), true},
		"new mount":              {storage.SyncNever, crashedWithNew("mount="), true},
		"copy of a running server": {storage.SyncNever, func(t *testing.T, _ *storage.Store, dir string) string {
			target := t.TempDir()
			noErrors(t, os.CopyFS(target, os.DirFS(dir)))
			return target
		}, true},
		"failover":            {stop: slaveAfter((*storage.Store).Promote), wantAborted: true},
		"a slave's directory": {stop: slaveAfter(func(*storage.Store) error { return nil }), wantAborted: true},
		"switchover": {stop: slaveAfter(func(slave *storage.Store) error {
			_, err := slave.TakeOver(true)
			return err
		})},
		"snapshot": {stop: copied, wantAborted: true},
		"snapshot after defrag": {wantAborted: true, stop: func(t *testing.T, s *storage.Store, dir string) string {
			dir = copied(t, s, dir)
			_, _, err := offline.Defrag(dir, nil)
			noErrors(t, err)
			return dir
		}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := &batchWorld{T: t, dir: t.TempDir()}
				w.s = open(t, w.dir, storage.Options{Sync: tt.sync})
				w.c = w.s.NewSession()
				w.do(errors.Join(w.c.OpenBatch(importBatch, storage.PutRequest{}, 0), w.c.OpenBatch(otherBatch, storage.PutRequest{}, 0)))
				w.join(storage.PutRequest{})
				w.do(w.enqueue(storage.PutRequest{Join: otherBatch}))
				w.do(w.c.CloseBatch(importBatch))

				w.dir = tt.stop(t, w.s, w.dir)
				w.start()
				noErrors(t, storage.Abandon(w.s)) // the aborts are durable
				w.start()

				for name, want := range map[storage.BatchName]queue.BatchState{importBatch: queue.BatchClosed, otherBatch: queue.BatchOpen} {
					if tt.wantAborted {
						want = queue.BatchAborted
					}
					if got := batchStatuses(w.s)[name]; got.State != want {
						t.Errorf("got %#v, want the state %v", got, want)
					}
				}
				if _, err := os.Stat(filepath.Join(w.dir, "incomplete")); err == nil {
					t.Error("the directory is still marked as incomplete")
				}
			})
		})
	}
}

// failingSyncs is the real file system, on which the next fsync of a file fails if fails is set.
type failingSyncs struct {
	ulog.OS
	fails *atomic.Bool
}

type failingSyncFile struct {
	ulog.File
	fails *atomic.Bool
}

func (d failingSyncs) OpenFile(name string, flag int) (ulog.File, error) {
	file, err := d.OS.OpenFile(name, flag)
	return failingSyncFile{file, d.fails}, err
}

func (f failingSyncFile) Sync() error {
	if f.fails.CompareAndSwap(true, false) {
		return syscall.EIO
	}
	return f.File.Sync()
}

func TestFailedWritebackAbortsBatchesWithoutAReboot(t *testing.T) {
	for _, seenBeforeCrash := range []bool{true, false} {
		dir, disk := t.TempDir(), failingSyncs{fails: new(atomic.Bool)}
		s := open(t, dir, storage.Options{Sync: storage.SyncNever, FS: disk})
		c := s.NewSession()
		noErrors(t, datadir.MarkUnsynced(dir, ulog.OS{}), c.OpenBatch(importBatch, storage.PutRequest{}, 0), c.Commit())
		_, err := c.Enqueue(q, storage.PutRequest{Join: importBatch}) // or the aborted batch would finish at once
		noErrors(t, err, c.Commit())

		if seenBeforeCrash {
			disk.fails.Store(true)
			if err := s.Sync(); err == nil {
				t.Fatal("Sync: got nil, want an error")
			}
		}
		noErrors(t, storage.Abandon(s))

		disk.fails.Store(!seenBeforeCrash)
		noErrors(t, datadir.UnmarkIfCacheSurvived(dir, disk))
		if got := batchStatuses(open(t, dir, storage.Options{}))[importBatch]; got.State != queue.BatchAborted {
			t.Errorf("seen before the crash: %v: got %#v, want it aborted", seenBeforeCrash, got)
		}
	}
}

// Defrag may run where the cache has another ID, and the server would then not see the error that it has consumed.
func TestFailedWritebackClearsAnotherCachesID(t *testing.T) {
	dir, disk := t.TempDir(), failingSyncs{fails: new(atomic.Bool)}
	mark := filepath.Join(dir, "incomplete")
	noErrors(t, storage.Abandon(open(t, dir, storage.Options{})), os.WriteFile(mark, []byte("another ID"), 0o600))

	disk.fails.Store(true)
	noErrors(t, datadir.UnmarkIfCacheSurvived(dir, disk))
	if content, err := os.ReadFile(mark); len(content) > 0 || err != nil {
		t.Errorf("got %q, %v, want an empty mark", content, err)
	}
}

// Until Start, the server does not catch SIGTERM. Other callers of OpenPassive may write without ever calling Start.
func TestPassiveStoreIsMarkedUnlessItAwaitsStart(t *testing.T) {
	for _, awaitsStart := range []bool{true, false} {
		dir := t.TempDir()
		s, err := storage.OpenPassive(dir, storage.Options{Sync: storage.SyncNever, PromoteOnStart: awaitsStart})
		noErrors(t, err)
		noErrors(t, storage.Abandon(s))
		if marked, err := datadir.IsMarkedIncomplete(dir, ulog.OS{}); marked == awaitsStart || err != nil {
			t.Errorf("awaits Start: %v: marked: %v, %v", awaitsStart, marked, err)
		}
	}
}

func TestStartMarksTheDirectory(t *testing.T) {
	dir := t.TempDir()
	open(t, dir, storage.Options{Sync: storage.SyncNever, PromoteOnStart: true})
	if marked, err := datadir.IsMarkedIncomplete(dir, ulog.OS{}); !marked || err != nil {
		t.Errorf("got %v, %v, want a mark", marked, err)
	}
}

// An empty server that joins a cluster gives up its data, and so would lose the callback.
func TestStoreWithOnlyABatchIsNotEmpty(t *testing.T) {
	s := open(t, t.TempDir(), storage.Options{})
	c := s.NewSession()
	defer c.Close()
	noErrors(t, c.OpenBatch(importBatch, storage.PutRequest{}, 0), c.Commit())
	if s.Empty() {
		t.Error("got an empty store")
	}
}

// A skipped job is counted by two records, and the slave receives only the first.
func TestPlaceholderOfASkippedJobNeverRuns(t *testing.T) {
	withBatch(t, func(w *batchWorld) {
		w.do(w.enqueue(storage.PutRequest{Dedup: []byte("id")}))
		w.do(w.c.Ack(q, w.take()))
		slave := openSlave(w.T, w.TempDir(), storage.Options{})
		ship(w.T, w.s, slave, 1<<20)
		w.join(storage.PutRequest{Dedup: []byte("id")})

		stream, err := w.s.OpenStream("2", slave.Position())
		noErrors(w.T, err)
		defer stream.Close()
		var first replica.Batch
		payload, _, end, err := stream.Append(nil, 1)
		noErrors(w.T, err, first.Decode(payload, slave.Position(), end), slave.ApplyMaster(&first))
		if got := batchStatuses(slave)[importBatch]; got.Pending != 1 {
			w.Fatalf("got %#v, want the placeholder pending", got)
		}

		noErrors(w.T, slave.Promote())
		w.s, w.c = slave, slave.NewSession()
		if _, found, err := w.c.Reserve(q, storage.ReserveOptions{}); found || err != nil {
			w.Errorf("Reserve: got %v, %v, want nothing", found, err)
		}
		time.Sleep(2 * time.Second)
		w.wantCallbacks("aborted done=0 dead=0 removed=1 false")
	})
}

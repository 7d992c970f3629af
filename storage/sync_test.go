package storage_test

import (
	"errors"
	"qserver/storage"
	"qserver/storage/ulog"
	"runtime"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

// Where nobody waits for the disk the log is synced while a segment fills, not only when it is full: all would wait for that.
func TestSyncAhead(t *testing.T) {
	for _, o := range []storage.Options{
		{Sync: storage.SyncNever, SegmentBytes: 64 << 20},
		{Sync: storage.SyncInterval, SyncInterval: time.Hour, SegmentBytes: 64 << 20},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := open(t, t.TempDir(), o)
			c := s.NewSession()
			defer c.Close()
			for range 32 {
				put(t, c, "q", strings.Repeat("x", 1<<20))
				synctest.Wait() // no time passes: at rest it would be synced anyway
				if n := s.Position().LSN - s.SyncedLSN(); n > 9 {
					t.Fatalf("%d MiB were written, and are not synced", n)
				}
			}
		})
	}
}

// hangingDisk is a disk whose next write waits for answer once hangs is set.
type hangingDisk struct {
	ulog.FS
	hangs  atomic.Bool
	answer chan struct{}
}

func (d *hangingDisk) OpenFile(name string, flag int) (ulog.File, error) {
	f, err := d.FS.OpenFile(name, flag)
	return &hangingFile{f, d}, err
}

type hangingFile struct {
	ulog.File
	disk *hangingDisk
}

func (f *hangingFile) WriteAt(p []byte, at int64) (int, error) {
	if f.disk.hangs.CompareAndSwap(true, false) {
		<-f.disk.answer
	}
	return f.File.WriteAt(p, at)
}

// The probe answers at once, says after 5 seconds that the disk hangs, and is content when it goes on.
func TestWritableWhileTheDiskHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := &hangingDisk{FS: ulog.OS{}, answer: make(chan struct{})}
		s, err := storage.Open(t.TempDir(), storage.Options{FS: disk})
		if err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		disk.hangs.Store(true)
		stored := make(chan error, 1)
		go func() {
			c := s.NewSession()
			defer c.Close()
			_, err := c.Enqueue([]byte("jobs"), storage.PutRequest{Body: []byte("x")})
			stored <- errors.Join(err, c.Commit())
		}()
		synctest.Wait()
		if err := s.Writable(); err != nil {
			t.Errorf("after a moment: %v", err)
		}
		time.Sleep(6 * time.Second)
		before := time.Now()
		if err := s.Writable(); !errors.Is(err, storage.ErrDiskHangs) || time.Now() != before {
			t.Errorf("after 6 seconds: %v, want %v at once", err, storage.ErrDiskHangs)
		}
		close(disk.answer)
		if err := <-stored; err != nil {
			t.Error(err)
		}
		if err := s.Writable(); err != nil {
			t.Errorf("when the disk answers again: %v", err)
		}
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	})
}

// yieldingDisk is a disk whose fsync only lets other goroutines run, and fails once failing is set.
type yieldingDisk struct {
	ulog.FS
	failing atomic.Bool
}

func (d *yieldingDisk) OpenFile(name string, flag int) (ulog.File, error) {
	f, err := d.FS.OpenFile(name, flag)
	return &yieldingFile{f, d}, err
}

type yieldingFile struct {
	ulog.File
	disk *yieldingDisk
}

func (f *yieldingFile) Sync() error {
	runtime.Gosched()
	if f.disk.failing.Load() {
		return syscall.EIO
	}
	return nil
}

// The waiter that was woken to run the next fsync may find that a background fsync has covered its record, or that the log has failed.
// The waiters behind it must be answered even if no other client commits.
func TestEveryCommitReturnsBesideBackgroundSyncs(t *testing.T) {
	const clients, rounds = 8, 300
	synctest.Test(t, func(t *testing.T) {
		disk := &yieldingDisk{FS: ulog.OS{}}
		s, err := storage.Open(t.TempDir(), storage.Options{FS: disk, Sync: storage.SyncEnqueue})
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close()
		for round := range rounds {
			disk.failing.Store(round == rounds-1)
			results := make(chan error, clients)
			for i := range clients {
				go func() {
					c := s.NewSession()
					defer c.Close()
					_, err := c.Enqueue([]byte("jobs"), storage.PutRequest{Body: []byte("x")})
					if i%2 == 1 { // as a checkpoint does
						go func() { _ = storage.WriteAndSync(s) }()
					}
					results <- errors.Join(err, c.Commit())
				}()
			}
			synctest.Wait()
			if len(results) != clients {
				t.Fatalf("round %d: %d of %d commits returned", round, len(results), clients)
			}
			for range clients {
				if err := <-results; (err != nil) != disk.failing.Load() {
					t.Fatalf("round %d: %v", round, err)
				}
			}
		}
	})
}

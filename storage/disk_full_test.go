package storage_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"qserver/e2e/support/faultfs"
	"qserver/e2e/support/testdisk"
	"qserver/e2e/support/testmode"
	"qserver/storage"
)

// putUntilFull enqueues bodies of this size until the disk is full, and returns how many it took. Nothing else may happen.
func putUntilFull(t testing.TB, s *storage.Store, from, size int) (n int) {
	t.Helper()
	c := s.NewSession()
	defer c.Close()
	for ; ; n++ {
		if n*size > 1<<30 {
			t.Fatalf("the disk is not full after %d messages", n)
		}
		_, err := c.Enqueue(q, storage.PutRequest{Body: fmt.Appendf(nil, "m%d %*d", from+n, size, 0), Priority: storage.DefaultPriority})
		if err == nil {
			err = c.Commit()
		}
		if errors.Is(err, storage.ErrDiskFull) {
			break
		}
		if err != nil {
			t.Fatalf("message %d: %v, want %v", n, err, storage.ErrDiskFull)
		}
	}
	if err := s.Err(); err != nil {
		t.Fatalf("a full disk made the log fail: %v", err)
	}
	if err := s.Writable(); !errors.Is(err, storage.ErrDiskFull) && err != nil {
		t.Fatalf("Writable: %v", err)
	}
	return n
}

// writableAgain waits until enqueues are taken again by themselves.
func writableAgain(t testing.TB, s *storage.Store) {
	t.Helper()
	c := s.NewSession()
	defer c.Close()
	waitFor(t, "enqueues are taken again", func() bool {
		_, err := c.Enqueue([]byte("other"), storage.PutRequest{Body: []byte("x")})
		return err == nil && c.Commit() == nil
	})
}

// On a disk without room enqueues are refused before anything fails, reserving and acking go on, and it clears by itself.
func TestFullLog(t *testing.T) { testFullLog(t) }

func BenchmarkTargetFullLog(b *testing.B) {
	for b.Loop() {
		testFullLog(b)
	}
}

func testFullLog(t testing.TB) {
	disk := faultfs.New()
	s := open(t, t.TempDir(), storage.Options{FS: disk, SegmentBytes: 128 << 10})
	disk.SetSpace(500 << 10) // three segments: full before enqueues would wait for the checkpoint, whose tree is on another disk
	n := putUntilFull(t, s, 0, 1000)
	if n < 100 {
		t.Errorf("only %d messages in 500 KiB", n)
	}
	wantInOrder(t, drain(t, s, "q"), n)
	wantCounts(t, s, "q", 0, 0, 0)
	disk.SetSpace(-1)
	began := time.Now()
	writableAgain(t, s)
	testmode.Target(t, "becoming writable again", time.Since(began), 5*time.Second)
}

// The same with everything on one small disk, log and tree.
func TestFullDisk(t *testing.T) {
	for _, size := range []int{200, 5000, 100 << 10} {
		t.Run(fmt.Sprint(size), func(t *testing.T) {
			if testmode.Reduced() && size < 5000 {
				t.Skip("small messages take seconds to fill a disk: set QSERVER_TEST_FULL=1, and run without -race")
			}
			disk, _ := testdisk.Small(t, 24<<20)
			dir := filepath.Join(disk, "data")
			s := open(t, dir, smallOptions())
			n := putUntilFull(t, s, 0, size)
			t.Logf("%d messages, %d KiB of bodies in 24 MiB", n, n*size>>10)
			if n*size < 5<<20 {
				t.Errorf("only %d bytes of bodies in 24 MiB", n*size)
			}
			if err := s.Close(); err != nil {
				t.Fatalf("Close on a full disk: %v", err)
			}
			s = open(t, dir, smallOptions())
			wantCounts(t, s, "q", int64(n), int64(n), 0)
			wantInOrder(t, drain(t, s, "q"), n)
			writableAgain(t, s)
			takesAgain(t, s, size, n/2)
			if err := s.Close(); err != nil {
				t.Fatal(err)
			}
			if err := s.Err(); err != nil {
				t.Error(err)
			}
		})
	}
}

// A purge works on a full disk, and gives the room back.
func TestPurgeOnFullDisk(t *testing.T) {
	disk, _ := testdisk.Small(t, 24<<20)
	s := open(t, filepath.Join(disk, "data"), smallOptions())
	n := putUntilFull(t, s, 0, 2000)
	if purged, err := s.Purge(q); err != nil || purged != int64(n) {
		t.Fatalf("purged %d of %d, %v", purged, n, err)
	}
	writableAgain(t, s)
	takesAgain(t, s, 2000, n/2)
}

// So does a deletion of what is chosen, and messages can be looked at to choose them.
func TestDeleteOnFullDisk(t *testing.T) {
	disk, _ := testdisk.Small(t, 24<<20)
	s := open(t, filepath.Join(disk, "data"), smallOptions())
	n := putUntilFull(t, s, 0, 20_000)
	page, err := s.Messages(context.Background(), q, storage.Ready, storage.MessageFilter{}, "", 10)
	if err != nil || len(page.Messages) != 10 {
		t.Errorf("%d messages, %v", len(page.Messages), err)
	}
	r := carryOut(t, s, storage.ActionRequest{Queue: "q", Do: storage.Delete, Filter: storage.MessageFilter{Text: "m"}, Expect: int64(n)})
	if r.Done != int64(n) || r.Error != "" {
		t.Errorf("deleted %d of %d: %+v", r.Done, n, r)
	}
	writableAgain(t, s)
}

// takesAgain enqueues n messages while room comes back.
func takesAgain(t *testing.T, s *storage.Store, size, n int) {
	t.Helper()
	began := time.Now()
	for taken := 0; taken < n; {
		if taken += putUntilFull(t, s, taken, size); time.Since(began) > time.Minute {
			t.Fatalf("took %d messages in a minute after the disk was emptied, want %d", taken, n)
		}
	}
}

// Large messages that many sessions enqueue at the same moment are refused when the disk is full: none of them ends the log.
func TestParallelSetsOnFullDisk(t *testing.T) {
	for round := range 12 {
		disk := faultfs.New()
		s := open(t, t.TempDir(), storage.Options{FS: disk, SegmentBytes: 2 << 20, Sync: storage.SyncNever})
		disk.SetSpace(7 << 20) // as in testFullLog
		var sessions sync.WaitGroup
		var stored atomic.Int64
		start := make(chan struct{})
		for range 24 {
			sessions.Go(func() {
				c := s.NewSession()
				defer c.Close()
				<-start
				for err := error(nil); err == nil; {
					if _, err = c.Enqueue(q, storage.PutRequest{Body: make([]byte, 300<<10)}); err == nil {
						err = c.Commit()
					}
					if err == nil {
						stored.Add(1)
					} else if !errors.Is(err, storage.ErrDiskFull) {
						t.Errorf("round %d: %v, want %v", round, err, storage.ErrDiskFull)
					}
				}
			})
		}
		close(start)
		sessions.Wait()
		if err := s.Err(); err != nil {
			t.Fatalf("round %d: a full disk made the log fail: %v", round, err)
		}
		if n := len(drain(t, s, "q")); n < 3 || int64(n) != stored.Load() {
			t.Errorf("round %d: %d messages stored, %d delivered", round, stored.Load(), n)
		}
	}
}

// fillDisk writes a file until its disk is full.
func fillDisk(t *testing.T, path string) {
	t.Helper()
	f, err := os.Create(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	for size := 1 << 20; size > 0; size /= 4 {
		b := make([]byte, size)
		for err == nil {
			_, err = f.Write(b)
		}
		if !errors.Is(err, syscall.ENOSPC) {
			t.Fatal(err)
		}
		err = nil
	}
}

// A body for which there is no room is refused; it must not end the server.
func TestLargeBodyOnSmallDisk(t *testing.T) {
	disk, _ := testdisk.Small(t, 24<<20)
	s := open(t, filepath.Join(disk, "data"), smallOptions())
	c := s.NewSession()
	defer c.Close()
	for range 3 {
		_, err := c.Enqueue(q, storage.PutRequest{Body: make([]byte, 30<<20)})
		if err == nil {
			err = c.Commit()
		}
		if !errors.Is(err, storage.ErrDiskFull) {
			t.Errorf("30 MiB: %v, want %v", err, storage.ErrDiskFull)
		}
		put(t, c, "q", "small")
	}
	wantCounts(t, s, "q", 3, 3, 0)
}

// The default options are made for large disks, and work on a small one.
func TestDefaultsOnSmallDisk(t *testing.T) {
	disk, _ := testdisk.Small(t, 100_000_000)
	s, err := storage.Open(filepath.Join(disk, "data"), storage.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	// Space is reserved for messages that are not yet in the tree, so the first refusal depends on how far the checkpoint lags.
	n := putUntilFull(t, s, 0, 10_000)
	if err := errors.Join(s.Checkpoint(t.Context()), storage.Housekeep(s)); err != nil {
		t.Fatal(err)
	}
	if n += putUntilFull(t, s, n, 10_000); n < 3000 {
		t.Errorf("%d messages of 10 kB on a disk of 100 MB", n)
	}
	drain(t, s, "q")
	writableAgain(t, s)
}

// The same where the tree can't be written.
func TestCheckpointOnFullDisk(t *testing.T) {
	dir, _ := testdisk.Small(t, 4<<20)
	fs := faultfs.New()
	o := storage.Options{FS: fs}
	s := open(t, filepath.Join(dir, "data"), o)
	putMany(t, s, "q", 300, 1000)
	ballast := filepath.Join(dir, "ballast")
	fillDisk(t, ballast)
	if err := s.Checkpoint(t.Context()); err == nil {
		t.Fatal("Checkpoint on a full disk: no error")
	}
	if err := os.Remove(ballast); err != nil {
		t.Fatal(err)
	}
	if err := s.Checkpoint(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	s = open(t, filepath.Join(dir, "data"), o)
	wantCounts(t, s, "q", 300, 300, 0)
	wantInOrder(t, drain(t, s, "q"), 300)
}

func smallOptions() storage.Options {
	return storage.Options{SegmentBytes: 1 << 20, MinFreeDisk: 1 << 20, Memory: 8 << 20}
}

// A get that removes at once makes the log's next segment if it has to: only a disk without room refuses it.
func TestRemovingGetsFillSegments(t *testing.T) {
	s, err := storage.OpenPassive(t.TempDir(), storage.Options{SegmentBytes: 64 << 10, MinFreeDisk: 1, Sync: storage.SyncNever})
	if err != nil {
		t.Fatal(err)
	}
	defer storage.Abandon(s)
	const n = 5000
	putMany(t, s, "q", n, 10)
	c := s.NewSession()
	for i := range n {
		if _, ok, err := c.Reserve(q, storage.ReserveOptions{Remove: true}); !ok || err != nil {
			t.Fatalf("message %d: %v, %v", i, ok, err)
		}
	}
}

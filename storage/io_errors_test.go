package storage_test

import (
	"errors"
	"os"
	"strings"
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

// The tree's first two pages are its meta pages.
const treeMetaBytes = 2 * 16 << 10

// openToFail opens a store whose Close may return an error.
func openToFail(t *testing.T, dir string, opts storage.Options) *storage.Store {
	t.Helper()
	opts.SegmentBytes = 1 << 20
	opts.MinFreeDisk = 1

	s, err := storage.Open(dir, opts)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Close() })
	return s
}

// closeFailed checks that s has failed with errno and reports no corruption, and closes it.
func closeFailed(t *testing.T, s *storage.Store, errno syscall.Errno) {
	t.Helper()
	select {
	case <-s.Failed():
	default:
		t.Fatal("the store has not failed")
	}

	if err := s.Writable(); !errors.Is(err, storage.ErrFailed) || !strings.HasPrefix(err.Error(), "refused: the disk") {
		t.Errorf("Writable returned %v, want an ErrFailed that blames the disk", err)
	}
	if s.Corrupt() {
		t.Error("the store reports corruption")
	}
	if err := s.Close(); !errors.Is(err, errno) {
		t.Errorf("Close returned %v, want %v", err, errno)
	}
}

// failOps makes the next count operations of a kind fail with EIO.
func failOps(fs *faultfs.FS, kind faultfs.Kind, count int64) {
	var failed atomic.Int64
	fs.Inject(func(op faultfs.Op) error {
		if op.Kind == kind && failed.Add(1) <= count {
			return syscall.EIO
		}
		return nil
	})
}

// forever is a count for failOps that no test reaches.
const forever = 1 << 60

// storeOnDisk leaves a closed store in a new directory, with ten messages that fill puts into q.
func storeOnDisk(t *testing.T, fill func(*storage.Session, storage.PutRequest)) (dir string) {
	t.Helper()
	dir = t.TempDir()
	s := open(t, dir, storage.Options{})

	c := s.NewSession()
	for range 10 {
		fill(c, storage.PutRequest{Body: []byte("job")})
	}
	c.Close()

	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	return dir
}

func TestUnreadableTreeFailsAClusterNode(t *testing.T) {
	for _, tt := range []struct {
		name           string
		offset, length int64
		delay          time.Duration
		read           func(*testing.T, *storage.Store)
	}{
		{name: "get, meta pages", length: treeMetaBytes, read: wantFailedGet},
		{name: "get, rows", offset: treeMetaBytes, length: 1 << 20, read: wantFailedGet},
		{name: "waiting get", offset: treeMetaBytes, length: 1 << 20, read: func(t *testing.T, s *storage.Store) {
			c := s.NewSession()
			defer c.Close()
			_, woken := wait(c, storage.ReserveOptions{})
			<-woken
		}},
		{name: "delayed messages", offset: treeMetaBytes, length: 1 << 20, delay: time.Minute,
			read: func(*testing.T, *storage.Store) { time.Sleep(2 * time.Minute) }},
		{name: "commit", offset: treeMetaBytes, length: 1 << 20, read: func(t *testing.T, s *storage.Store) {
			if err := storage.CommitToTree(s); !errors.Is(err, syscall.EIO) {
				t.Errorf("the commit returned %v, want EIO", err)
			}
			time.Sleep(1500 * time.Millisecond) // past the checkpointer's next tick, and before its idle work
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				dir := storeOnDisk(t, func(c *storage.Session, request storage.PutRequest) {
					request.Delay = tt.delay
					putReq(t, c, "q", request)
				})
				s := openToFail(t, dir, storage.Options{Consensus: &fakeConsensus{}})
				if err := s.Promote(); err != nil {
					t.Fatal(err)
				}
				synctest.Wait()

				heal := testdisk.FailMappedReads(t, datadir.TreePath(dir), tt.offset, tt.length)
				tt.read(t, s)
				synctest.Wait()
				heal()
				closeFailed(t, s, syscall.EIO)

				if got := drain(t, open(t, dir, storage.Options{}), "q"); len(got) != 10 {
					t.Errorf("got %d messages after a restart, want 10", len(got))
				}
			})
		})
	}
}

// wantFailedGet checks that a get reports EIO, rather than corruption or an empty queue.
func wantFailedGet(t *testing.T, s *storage.Store) {
	t.Helper()
	c := s.NewSession()
	defer c.Close()

	_, _, err := c.Reserve(q, storage.ReserveOptions{})
	if !errors.Is(err, syscall.EIO) || errors.Is(err, storage.ErrCorrupt) {
		t.Errorf("Reserve returned %v, want EIO", err)
	}
}

// A promotion must neither drop the leases whose rows it cannot read, nor retry them forever.
func TestUnreadableLeasesFailTheStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := storeOnDisk(t, func(c *storage.Session, request storage.PutRequest) {
			putReq(t, c, "q", request)
			reserve(t, c, storage.ReserveOptions{Lease: time.Hour})
		})
		s := openToFail(t, dir, storage.Options{Master: testMaster})
		synctest.Wait()

		heal := testdisk.FailMappedReads(t, datadir.TreePath(dir), treeMetaBytes, 1<<20)
		if err := s.Promote(); !errors.Is(err, syscall.EIO) {
			t.Errorf("Promote returned %v, want EIO", err)
		}
		heal()
		closeFailed(t, s, syscall.EIO)

		wantCounts(t, open(t, dir, storage.Options{}), "q", 10, 0, 10)
	})
}

// No failed system call proves that a body is corrupt.
func TestUnreadableBodyIsNotQuarantined(t *testing.T) {
	for _, errno := range []syscall.Errno{syscall.EIO, syscall.ENOMEM} {
		t.Run(errno.Error(), func(t *testing.T) { failBodyReads(t, errno) })
	}
}

// failBodyReads checks that a queue stops, and loses nothing, while reads of the log return errno.
func failBodyReads(t *testing.T, errno syscall.Errno) {
	synctest.Test(t, func(t *testing.T) {
		fs := faultfs.New()
		dir := t.TempDir()
		opts := storage.Options{FS: fs, Memory: 1 << 20}
		s := openToFail(t, dir, opts)

		// Without checkpoints, bodies beyond half of the memory are only in the log.
		resume := storage.HoldCheckpoints(s)
		putMany(t, s, "q", 60, 10_000)
		fs.Inject(func(op faultfs.Op) error {
			if op.Kind == faultfs.Read {
				return errno
			}
			return nil
		})
		resume()

		c := s.NewSession()
		for delivered := true; delivered; {
			_, delivered = get(t, c, "q")
		}
		c.Close()
		wantStopped(t, s, "q", errno)
		wantCounts(t, s, "q", 60, 60, 0)

		fs.Inject(nil)
		time.Sleep(6 * time.Second)
		wantInOrder(t, drain(t, s, "q"), 60)
	})
}

func TestFailingCheckpoints(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs := faultfs.New()
		dir := t.TempDir()
		s := openToFail(t, dir, storage.Options{FS: fs})

		// A success starts the count again.
		for range 2 {
			putMany(t, s, "q", 5, 10)
			failOps(fs, faultfs.Read, 2)
			time.Sleep(time.Minute)
			if stats := s.Stats(); s.Writable() != nil || stats.TreeLSN != stats.LSN {
				t.Fatalf("after two failures, Writable returns %v, and the tree has %d of %d records",
					s.Writable(), stats.TreeLSN, stats.LSN)
			}
		}

		putMany(t, s, "q", 5, 10)
		failOps(fs, faultfs.Read, forever)
		time.Sleep(time.Minute)
		closeFailed(t, s, syscall.EIO)

		fs.Inject(nil)
		wantCounts(t, open(t, dir, storage.Options{FS: fs}), "q", 15, 15, 0)
	})
}

func TestLogThatCannotBeExtended(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs := faultfs.New()
		s := openToFail(t, t.TempDir(), storage.Options{FS: fs})
		c := s.NewSession()
		defer c.Close()
		synctest.Wait()

		failOps(fs, faultfs.Allocate, 2)
		put(t, c, "q", strings.Repeat("x", 2<<20)) // larger than the spare segment

		failOps(fs, faultfs.Allocate, forever)
		if _, err := c.Enqueue(q, storage.PutRequest{Body: make([]byte, 3<<20)}); !errors.Is(err, syscall.EIO) {
			t.Errorf("Enqueue returned %v, want EIO", err)
		}
		closeFailed(t, s, syscall.EIO)
	})
}

// A busy store may need a segment before it notices that its files are gone. Failing would end their only copy.
func TestRemovedFilesDoNotFailTheStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		s := openToFail(t, dir, storage.Options{})
		c := s.NewSession()
		defer c.Close()
		put(t, c, "q", "only copy")
		synctest.Wait()

		if err := os.RemoveAll(dir); err != nil {
			t.Fatal(err)
		}

		var err error
		for err == nil { // no time passes, so the store does not look for its files
			_, err = c.Enqueue(q, storage.PutRequest{Body: make([]byte, 100<<10)})
		}

		if !errors.Is(err, os.ErrNotExist) || s.Err() != nil {
			t.Errorf("Enqueue returned %v, and the store's failure is %v; want a missing directory and none", err, s.Err())
		}
	})
}

// A restart would not cure these errors, and might fail because of them.
func TestStoreOutlastsErrorsThatAreNotTheDisks(t *testing.T) {
	for _, errno := range []syscall.Errno{syscall.ENOMEM, syscall.EINTR, syscall.EACCES, syscall.EDQUOT, syscall.EMFILE} {
		synctest.Test(t, func(t *testing.T) {
			fs := faultfs.New()
			s := openToFail(t, t.TempDir(), storage.Options{FS: fs})
			c := s.NewSession()
			defer c.Close()
			put(t, c, "q", "job")

			fs.Inject(func(op faultfs.Op) error {
				if op.Kind == faultfs.Allocate || op.Kind == faultfs.Read {
					return errno
				}
				return nil
			})
			if _, err := c.Enqueue(q, storage.PutRequest{Body: make([]byte, 3<<20)}); !errors.Is(err, errno) {
				t.Errorf("Enqueue returned %v, want %v", err, errno)
			}
			time.Sleep(time.Minute) // checkpoints fail

			fs.Inject(nil)
			time.Sleep(time.Minute)
			if stats := s.Stats(); s.Writable() != nil || stats.TreeLSN != stats.LSN {
				t.Errorf("after %q, Writable returns %v, and the tree has %d of %d records",
					errno, s.Writable(), stats.TreeLSN, stats.LSN)
			}
		})
	}
}

// The listing tells an old backup from a directory that has lost its log, so the start must end before it creates one.
func TestStartStopsAtFailedListing(t *testing.T) {
	dir := storeOnDisk(t, func(c *storage.Session, request storage.PutRequest) { putReq(t, c, "q", request) })
	if err := os.RemoveAll(datadir.LogPath(dir)); err != nil {
		t.Fatal(err)
	}

	fs := faultfs.New()
	failOps(fs, faultfs.ReadDir, 1)
	if _, err := storage.Open(dir, storage.Options{FS: fs}); !errors.Is(err, syscall.EIO) {
		t.Errorf("Open returned %v, want EIO", err)
	}
	if ops := fs.Ops(); len(ops) != 1 {
		t.Errorf("got the operations %v, want only the listing", ops)
	}
}

// Such a store stays up, so it must say that it refuses all jobs.
func TestLogWithoutRoomIsUnhealthy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs := faultfs.New()
		s := openToFail(t, t.TempDir(), storage.Options{FS: fs})
		c := s.NewSession()
		defer c.Close()

		fs.Inject(func(op faultfs.Op) error {
			if op.Kind == faultfs.Allocate {
				return syscall.EACCES
			}
			return nil
		})
		for _, size := range []int{100 << 10, 1 << 10, 0} {
			for err := error(nil); err == nil; {
				_, err = c.Enqueue(q, storage.PutRequest{Body: make([]byte, size)})
			}
		}

		time.Sleep(2 * time.Second)
		if !errors.Is(s.Writable(), syscall.EACCES) || !errors.Is(s.Health(), syscall.EACCES) {
			t.Errorf("Writable returns %v, and Health %v; want the cause from both", s.Writable(), s.Health())
		}

		fs.Inject(nil)
		time.Sleep(2 * time.Second)
		if err := errors.Join(s.Writable(), s.Health()); err != nil {
			t.Errorf("after the error has passed: %v", err)
		}
		put(t, c, "q", "job")
	})
}

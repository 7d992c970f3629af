package storage_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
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
	"qserver/storage/checkpoint"
	"qserver/storage/datadir"
	"qserver/storage/queue"
)

// badPageJobs is the number of jobs in each queue of a badPageStore. They fill about twenty pages.
const badPageJobs = 300

// badPageStore has the queues "q" and "healthy", whose jobs are all cold.
type badPageStore struct {
	*storage.Store
	dir      string
	warnings lineCounter
}

type lineCounter struct{ atomic.Int64 }

func (c *lineCounter) Write(line []byte) (int, error) {
	c.Add(1)
	return len(line), nil
}

// writeBadPageJobs returns the directory for a badPageStore, whose jobs are like request. If that has a key,
// they have key0, key1 and so on.
func writeBadPageJobs(t *testing.T, request storage.PutRequest) (dir string) {
	t.Helper()
	dir = t.TempDir()
	s := open(t, dir, storage.Options{Sync: storage.SyncNever})

	c := s.NewSession()
	for _, name := range []string{"q", "healthy"} {
		for i := range badPageJobs {
			request.Body = fmt.Appendf(nil, "m%d of %s %1000s", i, name, "")
			if request.Key != "" {
				request.Key = fmt.Sprint("key", i)
			}
			putReq(t, c, name, request)
		}
	}
	c.Close()

	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	return dir
}

func openBadPageStore(t *testing.T, request storage.PutRequest, opts storage.Options) *badPageStore {
	t.Helper()
	s := &badPageStore{dir: writeBadPageJobs(t, request)}
	opts.Log = slog.New(slog.NewTextHandler(&s.warnings, &slog.HandlerOptions{Level: slog.LevelWarn}))
	s.Store = open(t, s.dir, opts)

	time.Sleep(30 * time.Second) // past the work that follows a start
	return s
}

// failPageWith makes the page of the tree that contains text unreadable.
func failPageWith(t *testing.T, dir, text string) (heal func()) {
	t.Helper()
	data, err := os.ReadFile(datadir.TreePath(dir))
	if err != nil {
		t.Fatal(err)
	}
	if count := bytes.Count(data, []byte(text)); count != 1 {
		t.Fatalf("the tree contains %q %d times, want once", text, count)
	}
	return testdisk.FailMappedReads(t, datadir.TreePath(dir), int64(bytes.Index(data, []byte(text))), 1)
}

// wantStopped checks that errno has stopped the named queue, and that the store is healthy otherwise.
func wantStopped(t *testing.T, s *storage.Store, name string, errno syscall.Errno) {
	t.Helper()
	if err := s.Health(); err != nil {
		t.Fatalf("Health returned %v, want nil", err)
	}
	if stats, _ := s.Queue([]byte(name)); !strings.Contains(stats.ReadError, errno.Error()) {
		t.Errorf("%s has the read error %q, want %q", name, stats.ReadError, errno)
	}
	if got := s.Stats().StoppedQueue; got != name {
		t.Errorf("the stopped queue is %q, want %q", got, name)
	}
	if s.Corrupt() {
		t.Error("the store reports corruption")
	}
}

// A busy loop would keep the time of these tests from passing.
func TestBadPageStopsOneQueue(t *testing.T) {
	for name, request := range map[string]storage.PutRequest{
		"ready":   {},
		"grouped": {Group: "g"},
		"delayed": {Delay: time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := openBadPageStore(t, request, storage.Options{})
				heal := failPageWith(t, s.dir, "m150 of q")
				defer heal()
				time.Sleep(time.Minute)

				var got []string
				for range 20 {
					got = append(got, drain(t, s.Store, "q")...)
					time.Sleep(3 * time.Second)
					wantStopped(t, s.Store, "q", syscall.EIO)
				}
				wantInOrder(t, drain(t, s.Store, "healthy"), badPageJobs)
				if err := s.Checkpoint(t.Context()); err != nil {
					t.Errorf("Checkpoint returned %v", err)
				}
				if lines := s.warnings.Load(); lines != 1 {
					t.Errorf("got %d warnings, want 1", lines)
				}

				heal()
				time.Sleep(6 * time.Second)
				if stats, _ := s.Queue(q); stats.ReadError != "" {
					t.Errorf("a working disk leaves the read error %q", stats.ReadError)
				}
				wantInOrder(t, append(got, drain(t, s.Store, "q")...), badPageJobs)
			})
		})
	}
}

func TestWaitingGetsBesideABadPage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openBadPageStore(t, storage.PutRequest{}, storage.Options{})
		heal := failPageWith(t, s.dir, "m150 of q")
		defer heal()
		c := s.NewSession()
		defer c.Close()
		queues := [][]byte{q, []byte("new")}

		waiter := c.Wait(queues, make([]storage.ReserveOptions, 2), func() {})
		time.Sleep(time.Minute)
		putMany(t, s.Store, "q", 1, 10)
		putMany(t, s.Store, "new", 1, 10)
		if index, _, ok, err := waiter.Take(); !ok || index != 1 {
			t.Errorf("Take returned queue %d, %v, %v; want a job of the second queue", index, ok, err)
		}
		if _, _, err := c.Peek(q); !errors.Is(err, syscall.EIO) {
			t.Errorf("Peek returned %v, want EIO", err)
		}

		waiter = c.Wait(queues, make([]storage.ReserveOptions, 2), func() {})
		time.Sleep(time.Minute)
		wantStopped(t, s.Store, "q", syscall.EIO)

		heal()
		time.Sleep(6 * time.Second)
		if _, job, _, err := waiter.Take(); !bytes.HasPrefix(job.Body, []byte("m0 of q")) {
			t.Errorf("on a working disk, Take returned %.10q, %v; want the first job of q", job.Body, err)
		}
	})
}

func TestExpiryBesideABadPage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openBadPageStore(t, storage.PutRequest{Expire: time.Now().Add(time.Minute)}, storage.Options{})
		heal := failPageWith(t, s.dir, "m150 of q")
		defer heal()

		time.Sleep(time.Minute)
		wantStopped(t, s.Store, "q", syscall.EIO)
		wantCounts(t, s.Store, "healthy", 0, 0, 0)

		heal()
		time.Sleep(6 * time.Second)
		wantCounts(t, s.Store, "q", 0, 0, 0)
	})
}

func TestSlaveOutlastsABadPage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openBadPageStore(t, storage.PutRequest{}, storage.Options{Master: testMaster})
		defer failPageWith(t, s.dir, "m150 of q")()
		c := s.NewSession()
		defer c.Close()

		if _, _, err := c.Peek(q); !errors.Is(err, syscall.EIO) {
			t.Errorf("Peek returned %v, want EIO", err)
		}
		if err := s.Promote(); err != nil {
			t.Fatal(err)
		}
		wantStopped(t, s.Store, "q", syscall.EIO)
		wantInOrder(t, drain(t, s.Store, "healthy"), badPageJobs)
	})
}

// No queue needs these reads in order to deliver.
func TestFailedLookupsStopNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		expiry := time.Now().Add(time.Minute)
		s := openBadPageStore(t, storage.PutRequest{Expire: expiry, Key: "key"}, storage.Options{Window: 10})
		c := s.NewSession()
		defer c.Close()
		once := storage.PutRequest{Body: []byte("job"), Dedup: []byte("id")}
		putReq(t, c, "other", once)
		time.Sleep(20 * time.Second)

		heal := testdisk.FailMappedReads(t, datadir.TreePath(s.dir), treeMetaBytes, 1<<30)
		defer heal()
		_, keyErr := c.KeyInfo(q, "key150") // an unknown key would need no read
		_, dedupErr := c.Enqueue([]byte("other"), once)
		_, listErr := storage.ErrorGroups(s.Store, q)
		for name, err := range map[string]error{"key": keyErr, "dedup ID": dedupErr, "listing": listErr} {
			if !errors.Is(err, syscall.EIO) || errors.Is(err, storage.ErrFailed) {
				t.Errorf("the %s returned %v, want only EIO", name, err)
			}
		}

		time.Sleep(20 * time.Second)
		if got := s.Stats().RecentReadError; !strings.HasPrefix(got, "expiry times") {
			t.Errorf("the last read error is %q, want that of the expiry times", got)
		}
		if lines := s.warnings.Load(); lines > 4 {
			t.Errorf("got %d warnings, want one for the reads, and at most one for each of 3 kinds of upkeep", lines)
		}

		heal()
		time.Sleep(5 * time.Minute)
		wantCounts(t, s.Store, "q", 0, 0, 0)
		if got := s.Stats().RecentReadError; got != "" {
			t.Errorf("a working disk leaves the read error %q", got)
		}
	})
}

// A start samples the first jobs of every queue.
func TestStartOutlastsABadFirstPage(t *testing.T) {
	for _, delay := range []time.Duration{0, time.Hour} {
		dir := writeBadPageJobs(t, storage.PutRequest{Delay: delay})
		file, err := checkpoint.Open(datadir.TreePath(dir), slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		defer file.Close()
		defer failPageWith(t, dir, "m0 of healthy")()

		index := queue.NewIndex()
		if err := file.Restore(index, time.Now().UnixMilli()); err != nil {
			t.Fatalf("with a delay of %v, Restore returned %v", delay, err)
		}
		if live := index.Summary().Live; live != 2*badPageJobs {
			t.Errorf("with a delay of %v, got %d jobs, want %d", delay, live, 2*badPageJobs)
		}
	}
}

// Any change to a job of a stopped queue could make a checkpoint need the bad page.
func TestStoppedQueueChangesNothingByItself(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openBadPageStore(t, storage.PutRequest{}, storage.Options{Window: 10})
		setting(t, s.Store, "q", "dead_ttl", "1m")
		setting(t, s.Store, "q", "max_deliveries", "1")
		c := s.NewSession()
		defer c.Close()
		bury(t, c, "last", "no")

		heal := failPageWith(t, s.dir, "m150 of q")
		defer heal()
		for delivered := true; delivered; {
			var err error
			_, delivered, err = c.Reserve(q, storage.ReserveOptions{Lease: time.Minute})
			noError(t, err)
		}
		putReq(t, c, "q", storage.PutRequest{Delay: time.Second})

		time.Sleep(3 * time.Minute)
		wantStopped(t, s.Store, "q", syscall.EIO)
		if got, _ := s.Queue(q); got.Dead != 1 || got.Delayed != 1 || got.TotalExpired != 0 {
			t.Errorf("got %d dead, %d delayed, %d expired; want 1, 1, 0", got.Dead, got.Delayed, got.TotalExpired)
		}

		heal()
		time.Sleep(2 * time.Minute)
		wantCounts(t, s.Store, "q", badPageJobs+1, badPageJobs+1, 0)
		if got, _ := s.Queue(q); got.Dead != 0 {
			t.Errorf("a working disk leaves %d dead letters", got.Dead)
		}
	})
}

func TestWarmJobsOfAStoppedQueueExpireLater(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		request := storage.PutRequest{Expire: time.Now().Add(time.Minute)}
		s := openBadPageStore(t, request, storage.Options{Window: 10})
		c := s.NewSession()
		defer c.Close()
		reserve(t, c, storage.ReserveOptions{Lease: time.Minute}) // is released after its TTL

		heal := failPageWith(t, s.dir, "m150 of q")
		defer heal()
		worker := s.NewSession()
		for delivered := true; delivered; {
			_, delivered = get(t, worker, "q")
		}
		worker.Close()

		time.Sleep(2 * time.Minute)
		if _, found, _ := c.Peek(q); found {
			t.Error("Peek returned an expired job")
		}
		noError(t, s.Checkpoint(t.Context()))
		wantStopped(t, s.Store, "q", syscall.EIO)
		wantCounts(t, s.Store, "q", badPageJobs, badPageJobs, 0)
		wantCounts(t, s.Store, "healthy", 0, 0, 0)

		heal()
		time.Sleep(6 * time.Second)
		wantCounts(t, s.Store, "q", 0, 0, 0)
	})
}

func TestSearchOfReservedJobsReturnsReadErrors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs := faultfs.New()
		s := open(t, t.TempDir(), storage.Options{FS: fs, Memory: 1 << 20})
		c := s.NewSession()
		defer c.Close()

		// Without checkpoints, bodies beyond half of the memory are only in the log.
		resume := storage.HoldCheckpoints(s)
		putMany(t, s, "q", 60, 10_000)
		other := s.NewSession()
		var ids []uint64
		for range 30 {
			ids = append(ids, reserve(t, c, storage.ReserveOptions{}).ID)
			reserve(t, other, storage.ReserveOptions{})
		}
		other.Close() // every second job is ready again

		fs.Inject(func(op faultfs.Op) error {
			if op.Kind == faultfs.Read {
				return syscall.EIO
			}
			return nil
		})
		defer fs.Inject(nil)
		resume()

		filter := storage.MessageFilter{Text: "m58"}
		release := storage.ActionRequest{Queue: "q", Do: storage.Release, State: storage.Reserved, Filter: filter}
		for _, stopped := range []string{"", "q"} {
			var lookupErr error
			for _, id := range ids {
				_, err := s.Message(q, id, 10)
				lookupErr = errors.Join(lookupErr, err)
			}
			_, searchErr := s.Messages(context.Background(), q, storage.Reserved, filter, "", 10)
			_, releaseErr := s.StartAction(t.Context(), release)
			for name, err := range map[string]error{"search": searchErr, "lookup": lookupErr, "release": releaseErr} {
				if !errors.Is(err, syscall.EIO) {
					t.Errorf("the %s returned %v, want EIO", name, err)
				}
			}
			if got := s.Stats().StoppedQueue; got != stopped {
				t.Errorf("the stopped queue is %q, want %q", got, stopped)
			}

			for delivered := true; delivered; { // until the queue stops
				_, delivered = get(t, c, "q")
			}
		}
	})
}

func TestStoppedQueueRefusesActionsOnWaitingJobs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openBadPageStore(t, storage.PutRequest{Delay: time.Minute}, storage.Options{})
		heal := failPageWith(t, s.dir, "m150 of q")
		defer heal()
		time.Sleep(time.Minute)
		wantStopped(t, s.Store, "q", syscall.EIO)

		request := storage.ActionRequest{Queue: "q", Do: storage.Delete, State: storage.Ready, Filter: storage.MessageFilter{Text: "m299"}}
		if _, err := s.StartAction(t.Context(), request); !errors.Is(err, syscall.EIO) {
			t.Errorf("deleting an overdue job returned %v, want EIO", err)
		}
		if count, err := s.CountMessages(t.Context(), []byte("healthy"), request.State, request.Filter); count != 1 {
			t.Errorf("the count in a healthy queue is %d, %v; want 1", count, err)
		}
	})
}

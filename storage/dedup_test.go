package storage_test

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/testmode"
	"qserver/e2e/support/testshape"
	"qserver/storage"
	"qserver/storage/offline"
	"qserver/storage/queue"
)

func dedupOptions() storage.Options {
	return storage.Options{DedupWindow: time.Hour, Sync: storage.SyncNever, SegmentBytes: 1 << 20, MinFreeDisk: 1}
}

// openManual opens a store without background work.
func openManual(t *testing.T, dir string, o storage.Options) *storage.Store {
	t.Helper()
	s, err := storage.OpenPassive(dir, o)
	noErrors(t, err)
	t.Cleanup(func() { noErrors(t, s.Close()) })
	return s
}

// offerIDs enqueues n messages to q with the numbers below n, in the given format, as dedup IDs. It returns how many were stored.
func offerIDs(t *testing.T, s *storage.Store, format string, n int) (stored int) {
	t.Helper()
	c := s.NewSession()
	defer c.Close()
	for i := range n {
		id, err := c.Enqueue(q, testshape.Apply(storage.PutRequest{Dedup: fmt.Appendf(nil, format, i)}))
		if i%50 == 0 {
			err = errors.Join(err, c.Commit())
		}
		if err != nil {
			t.Errorf("ID %d: %v", i, err)
			break
		}
		if id != 0 {
			stored++
		}
	}
	return stored
}

func wantNewIDs(t *testing.T, s *storage.Store, format string, n, want int) {
	t.Helper()
	if got := offerIDs(t, s, format, n); got != want {
		t.Fatalf("%d of %d IDs were stored, want %d", got, n, want)
	}
}

// Racing producers store each ID once, although the IDs exceed memory several times. A promoted slave and a restart know them all.
func TestDedupBeyondMemory(t *testing.T) {
	const n = 6000
	dir, o := t.TempDir(), dedupOptions()
	o.Memory, o.RetainAll = 256<<10, true
	s, slave := open(t, dir, o), openSlave(t, t.TempDir(), o)
	var stored atomic.Int64
	var wg sync.WaitGroup
	for range 3 {
		wg.Go(func() { stored.Add(int64(offerIDs(t, s, "%d", n))) })
	}
	if wg.Wait(); stored.Load() != n {
		t.Fatalf("%d messages for %d IDs", stored.Load(), n)
	}
	ship(t, s, slave, 4<<10)
	noErrors(t, storage.Abandon(s), slave.Promote())
	for _, s := range []*storage.Store{slave, open(t, dir, o)} {
		wantNewIDs(t, s, "%d", n+10, 10)
		putMany(t, s, "other", 100, 10)
	}
}

// Another producer enqueues the ID, and a checkpoint takes it out of memory, just before or just after the tree is read.
func TestDedupCheckpointDuringLookup(t *testing.T) {
	for _, intrudeAt := range []int{1, 2} {
		dir := t.TempDir()
		s := openManual(t, dir, dedupOptions())
		wantNewIDs(t, s, "old%d", 1, 1)
		noErrors(t, s.Close())
		s = openManual(t, dir, dedupOptions()) // it has no filters yet, so each ID is looked up
		c, waits := s.NewSession(), 0
		put(t, c, "q", "sets the disk budget")
		c.OnWait = func() {
			if waits++; waits == intrudeAt {
				wantNewIDs(t, s, "%d", 1, 1)
				noErrors(t, s.Checkpoint(t.Context()))
			}
			storage.ExhaustDiskBudget(s)
		}
		if id, err := c.Enqueue(q, testshape.Apply(storage.PutRequest{Dedup: []byte("0")})); id != 0 || err != nil || waits != 2 {
			t.Errorf("intrusion at wait %d of %d: message %d, %v; want a duplicate", intrudeAt, waits, id, err)
		}
	}
}

// The store agrees with a map through expiry, sweeps, merges, crashes and forgotten queues.
func TestDedupModel(t *testing.T) {
	for seed := range testmode.Size[uint64](4, 1) {
		synctest.Test(t, func(t *testing.T) {
			rng, dir, o := rand.New(rand.NewPCG(seed, testmode.Seed(t))), t.TempDir(), dedupOptions()
			o.DedupWindow, o.ForgetAfter = 5*time.Minute, time.Second
			s, until := openManual(t, dir, o), map[[2]string]time.Time{}
			for step := range 200 {
				action, name := rng.IntN(12), []string{"a", "a1"}[rng.IntN(2)]
				switch action {
				case 0, 1:
					time.Sleep(time.Duration(rng.IntN(4)) * time.Minute)
					noErrors(t, storage.RunTimers(s))
				case 2, 3:
					storage.StressRuns(s)
					noErrors(t, storage.CheckpointBatch(s))
				case 4:
					storage.MaintainDedup(s)
				case 5:
					noErrors(t, storage.Abandon(s))
					s = openManual(t, dir, o)
				case 6:
					if _, exists := s.Queue([]byte(name)); exists {
						_, err := s.Purge([]byte(name))
						time.Sleep(time.Minute)
						noErrors(t, err, s.Checkpoint(t.Context()), storage.Housekeep(s))
						if _, exists = s.Queue([]byte(name)); exists {
							t.Fatal("the queue was not forgotten")
						}
					}
				default:
					c := s.NewSession()
					for range 15 {
						key := [2]string{name, fmt.Sprint(rng.IntN(40))}
						id, err := c.Enqueue([]byte(name), testshape.Apply(storage.PutRequest{Dedup: []byte(key[1])}))
						if err != nil || (id == 0) != until[key].After(time.Now()) {
							t.Fatalf("seed %d, step %d, %v: message %d, %v; the window ends in %v", seed, step, key, id, err, time.Until(until[key]))
						}
						if id != 0 {
							until[key] = time.Now().Add(o.DedupWindow)
						}
					}
					c.Close()
				}
			}
		})
	}
}

func TestDedupFiltersAndSweepsOnAnIdleServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const n = 2000
		dir, o := t.TempDir(), dedupOptions()
		o.DedupWindow = time.Minute
		s := open(t, dir, o)
		wantNewIDs(t, s, "%d", n, n)
		noErrors(t, s.Close())
		s = open(t, dir, o)
		time.Sleep(2 * time.Second)
		c, waits := s.NewSession(), 0
		c.OnWait = func() { waits++ }
		for i := range n {
			putReq(t, c, "q", storage.PutRequest{Dedup: fmt.Append(nil, "new", i)})
		}
		if waits > n/50 {
			t.Errorf("%d of %d new IDs were looked up on disk", waits, n)
		}
		for _, want := range []int{2 * n, n, 0} {
			time.Sleep(50 * time.Second)
			if rows := storage.DedupRows(s); rows != [2]int{0, want} {
				t.Fatalf("rows: %v, want %d", rows, want)
			}
		}
	})
}

func TestDedupCorruptRowCostsOneID(t *testing.T) {
	for _, repair := range []bool{false, true} {
		dir := t.TempDir()
		s := openManual(t, dir, dedupOptions())
		wantNewIDs(t, s, "%d", 500, 500)
		noErrors(t, s.Close())
		path, hash := filepath.Join(dir, "tree"), queue.HashDedup("q", []byte("7"))
		data, err := os.ReadFile(path)
		noErrors(t, err)
		for _, rest := range bytes.Split(data, hash[:])[1:] {
			rest[0] ^= 1
		}
		noErrors(t, os.WriteFile(path, data, 0o600))
		if repair {
			_, err = offline.Repair(dir, false, nil, nil)
			noErrors(t, err)
		}
		if report, err := offline.Check(dir, nil); err != nil || (len(report.Problems) == 0) != repair {
			t.Fatalf("repaired: %v; check: %+v, %v", repair, report.Problems, err)
		}
		wantNewIDs(t, openManual(t, dir, dedupOptions()), "%d", 500, 1)
	}
}

func TestDedupHashIsStable(t *testing.T) {
	if got := fmt.Sprintf("%x", queue.HashDedup("mail", []byte("42"))); got != "27b0a92f0190f54a816f8cb5ca56dc85" {
		t.Errorf("hash %s: stored IDs would no longer be found", got)
	}
}

// A connection parses its next command into the buffer that held the previous ID, before that enqueue is committed.
func TestDedupIDInReusedBuffer(t *testing.T) {
	s := openManual(t, t.TempDir(), dedupOptions())
	c := s.NewSession()
	defer c.Close()
	buffer := []byte("a0")
	_, err := c.Enqueue(q, testshape.Apply(storage.PutRequest{Dedup: buffer}))
	copy(buffer, "b0")
	noErrors(t, errors.Join(err, c.Commit()))
	wantNewIDs(t, s, "b%d", 1, 1)
	wantNewIDs(t, s, "a%d", 1, 0)
}

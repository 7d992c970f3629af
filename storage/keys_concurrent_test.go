package storage_test

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/testmode"
	"qserver/storage"
	"qserver/storage/queue"
)

func openForKeys(t testing.TB, dir string, o storage.Options) *storage.Store {
	t.Helper()
	s := open(t, dir, o)
	return s
}

// atOnce runs n sessions together.
func atOnce(s *storage.Store, n int, run func(i int, c *storage.Session)) {
	var all sync.WaitGroup
	start := make(chan struct{})
	for i := range n {
		all.Go(func() {
			c := s.NewSession()
			defer c.Close()
			<-start
			run(i, c)
		})
	}
	close(start)
	all.Wait()
}

// keepCheckpointing moves messages to the tree, and out of memory, until the test ends.
func keepCheckpointing(t *testing.T, s *storage.Store) {
	var loop sync.WaitGroup
	t.Cleanup(loop.Wait)
	loop.Go(func() {
		for t.Context().Err() == nil {
			if err := storage.CheckpointBatch(s); err != nil {
				t.Error(err)
				return
			}
			time.Sleep(50 * time.Microsecond)
		}
	})
}

func TestOneOfManyConcurrentAddsIsStored(t *testing.T) {
	const sessions = 64
	keys := testmode.Size(100, 20)
	s := openForKeys(t, t.TempDir(), storage.Options{Sync: storage.SyncNever, Window: 1})
	keepCheckpointing(t, s)
	addAll := func(want int32) {
		t.Helper()
		stored := make([]atomic.Int32, keys)
		atOnce(s, sessions, func(_ int, c *storage.Session) {
			for key := range keys {
				_, err := c.Enqueue(q, keyed(storage.PutAdd, strconv.Itoa(key), "job"))
				if err == nil {
					stored[key].Add(1)
				} else if err == storage.ErrKeyExists {
					err = nil
				}
				if err := errors.Join(err, c.Commit()); err != nil {
					t.Error(err)
				}
			}
		})
		for key := range stored {
			if n := stored[key].Load(); n != want {
				t.Fatalf("key %d was stored %d times, want %d", key, n, want)
			}
		}
	}
	addAll(1)
	noErrors(t, s.Checkpoint(t.Context()))
	addAll(0) // all but one are cold
	_, err := s.Purge(q)
	noErrors(t, err)
	addAll(1)
	if n := len(drain(t, s, "q")); n != keys {
		t.Fatalf("got %d jobs, want %d", n, keys)
	}
	addAll(1)
}

// Producers count up under their own keys while workers run the jobs. No job may go back in time, and the last one must run.
func TestConcurrentSetsLoseNoLastVersion(t *testing.T) {
	const producers = 8
	versions := testmode.Size(500, 100)
	dir := t.TempDir()
	t.Run("load", func(t *testing.T) {
		s := openForKeys(t, dir, storage.Options{Sync: storage.SyncNever, Window: 1})
		keepCheckpointing(t, s)
		var done atomic.Bool
		var producing sync.WaitGroup
		defer producing.Wait()
		producing.Go(func() {
			defer done.Store(true)
			atOnce(s, producers, func(i int, c *storage.Session) {
				for v := 1; v <= versions; v++ {
					p := keyed(storage.PutSet, strconv.Itoa(i), fmt.Sprint(i, " ", v))
					p.Flags, p.Priority = uint32(v), uint32(v/7%2)
					_, err := c.Enqueue(q, p)
					if v%3 == 0 || v == versions {
						err = errors.Join(err, c.Commit())
					}
					if err != nil {
						t.Error(err)
					}
				}
			})
		})
		c, seen := s.NewSession(), make([]int, producers)
		for {
			last := done.Load()
			d, ok, err := c.Reserve(q, storage.ReserveOptions{Remove: true})
			noErrors(t, err, c.Commit())
			if !ok && last {
				break
			} else if !ok {
				continue
			}
			var i, v int
			if _, err := fmt.Sscan(string(d.Body), &i, &v); err != nil || v <= seen[i] || d.Flags != uint32(v) {
				t.Fatalf("got %q with flags %d after the versions %v", d.Body, d.Flags, seen)
			}
			seen[i] = v
		}
		if slices.Min(seen) != versions {
			t.Errorf("the last versions are %v, want %d", seen, versions)
		}
		wantCounts(t, s, "q", 0, 0, 0)
		noErrors(t, storage.StagedCounts(s))
	})
	wantChecked(t, dir, map[string]int64{"q": 0}, -1)
}

// In a cluster, some update of a busy key is on its way to the majority at any moment.
func TestUpdatesDoNotStarveAJob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := lead(t, &fakeConsensus{delay: 10 * time.Millisecond}, storage.Options{})
		worker, producer := s.NewSession(), s.NewSession()
		putReq(t, producer, "q", keyed(storage.PutSet, "busy", "old"))
		put(t, producer, "q", "behind")
		for _, body := range []string{"newer", "newest"} {
			_, err := producer.Enqueue(q, keyed(storage.PutSet, "busy", body))
			noErrors(t, err)
		}
		staged, waited := storage.Staged(s), false
		worker.OnWait = func() { waited = true }
		if d := reserve(t, worker, storage.ReserveOptions{}); string(d.Body) != "newest" || !waited || s.AppliedLSN() < staged {
			t.Fatalf("got %q at LSN %d (announced its wait: %v), want the body of LSN %d", d.Body, s.AppliedLSN(), waited, staged)
		}
		ack(t, worker, "q")
		wantCounts(t, s, "q", 1, 1, 0)
	})
}

// A leader that loses its staged records must not have answered on their strength.
func TestKeyAnswersWaitForStagedRecords(t *testing.T) {
	for name, ask := range map[string]func(c *storage.Session) bool{
		"add": func(c *storage.Session) bool {
			_, err := c.Enqueue(q, keyed(storage.PutAdd, "added", ""))
			return err == storage.ErrKeyExists
		},
		"replace": func(c *storage.Session) bool {
			_, err := c.Enqueue(q, keyed(storage.PutReplace, "canceled", ""))
			return err == storage.ErrNotStored
		},
		"cancel": func(c *storage.Session) bool { _, err := c.Cancel(q, "canceled"); return err == storage.ErrNotFound },
		"info":   func(c *storage.Session) bool { _, err := c.KeyInfo(q, "added"); return err == nil },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := &fakeConsensus{delay: time.Millisecond} // or a background commit could fail before the request
				s := lead(t, f, storage.Options{})
				first, second := s.NewSession(), s.NewSession()
				putReq(t, first, "q", keyed(storage.PutAdd, "canceled", ""))
				f.set(func() { f.deposed = true })
				_, addErr := first.Enqueue(q, keyed(storage.PutAdd, "added", ""))
				_, cancelErr := first.Cancel(q, "canceled")
				if noErrors(t, addErr, cancelErr); !ask(second) {
					t.Fatal("the answer ignores the staged records")
				}
				if err := second.Commit(); !errors.Is(err, storage.ErrUnknownOutcome) {
					t.Fatalf("Commit: %v, want ErrUnknownOutcome", err)
				}
			})
		})
	}
}

func TestCancelIsAsDurableAsAnEnqueue(t *testing.T) {
	s := openForKeys(t, t.TempDir(), storage.Options{Sync: storage.SyncEnqueue})
	c := s.NewSession()
	putReq(t, c, "q", keyed(storage.PutAdd, "a", "payment"))
	_, err := c.Cancel(q, "a")
	noErrors(t, err, c.Commit())
	if st := s.Stats(); st.Synced != st.LSN {
		t.Fatalf("the log is synced up to LSN %d of %d", st.Synced, st.LSN)
	}
}

// A read of the tree must be announced, because it may block, and must not happen where memory has the answer.
func TestOnlyColdKeysReadTheTree(t *testing.T) {
	withKeys(t, func(k *keyTest) {
		waits := func(want bool, request func()) {
			k.Helper()
			k.ok(k.c.Commit())
			waited := false
			k.c.OnWait = func() { waited = true }
			request()
			if k.c.OnWait = nil; waited != want {
				k.Fatalf("announced a wait: %v, want %v", waited, want)
			}
		}
		k.add("cold", "") // the first enqueue after a start checks the free disk space
		waits(false, func() { k.add("other", "") })
		keyPlaces["cold"](k)
		put(k.T, k.c, "other", "")
		waits(true, func() { k.wantTaken("cold") })
		waits(true, func() { k.add("fresh", "") })
		waits(true, func() { k.set("cold", ""); k.set("cold", "") })
		waits(false, func() { k.set("cold", "") })
		waits(false, func() { k.wantTaken("fresh") })
		waits(false, func() { k.set("fresh", "") })
		waits(false, func() { k.setLater("fresh", "", time.Hour); k.setLater("fresh", "", time.Hour) })

		// A checkpoint builds the filter of the tree's keys.
		k.ok(k.c.Commit(), k.s.Checkpoint(k.Context()))
		k.add("measures the disk", "")
		waits(false, func() { k.add("new", "") })
		waits(true, func() { k.wantTaken("other") })
	})
}

// The key reaches the tree after the filter was built, and then leaves memory.
func TestKeyFilterLearnsOfLaterKeys(t *testing.T) {
	redrive := func(k *keyTest, from string, state storage.MessageState) {
		carryOut(k.T, k.s, storage.ActionRequest{Queue: from, To: "q", State: state, Do: storage.Redrive, Expect: 1})
	}
	checkpoint := func(k *keyTest) { k.Helper(); k.ok(k.c.Commit(), k.s.Checkpoint(k.Context())) }

	for name, arrive := range map[string]func(k *keyTest){
		"enqueue": func(k *keyTest) { k.add("a", "") },
		"move": func(k *keyTest) {
			putReq(k.T, k.c, "other", keyed(storage.PutAdd, "a", ""))
			checkpoint(k)
			redrive(k, "other", storage.Ready)
		},
		"redrive": func(k *keyTest) {
			putReq(k.T, k.c, "other", keyed(storage.PutAdd, "a", ""))
			_, _, err := k.c.Reserve([]byte("other"), storage.ReserveOptions{})
			k.ok(err, k.c.Fail([]byte("other"), storage.Pick{}, storage.Failure{How: queue.RetryNever}))
			checkpoint(k)
			redrive(k, "other", storage.Dead)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withKeys(t, func(k *keyTest) {
				k.ok(k.s.Close())
				k.open(storage.Options{Window: 1})
				k.set("", "fills the window")
				k.set("", "cold")
				checkpoint(k)

				arrive(k)
				checkpoint(k)
				k.wantTaken("a")
				k.wantCancel("a", 1)
			})
		})
	}
}

func TestSetFindsASuccessorThatWasEvicted(t *testing.T) {
	withKeys(t, func(k *keyTest) {
		k.ok(k.s.Close())
		k.open(storage.Options{Window: 1})
		first := k.set("a", "first")
		p := k.lease()
		k.set("", "fills the window")
		k.set("", "cold")
		k.ok(k.c.Commit(), k.s.Checkpoint(k.Context()))
		k.wantInfo("a", first, storage.Reserved) // the tree has no other message with this key yet
		second := k.set("a", "second")
		k.ok(k.c.Commit(), k.s.Checkpoint(k.Context()), k.c.Release(q, p, 0))
		if id := k.set("a", "third"); id != second {
			k.Fatalf("set has replaced message %d, want %d", id, second)
		}
	})
}

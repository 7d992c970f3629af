package storage_test

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/faultfs"
	"qserver/e2e/support/testmode"
	"qserver/storage"
	"qserver/storage/offline"
	"qserver/storage/queue"
	"qserver/storage/settings"
)

// leaseWorld is a master whose leases go through restarts and failovers.
type leaseWorld struct {
	*testing.T
	dir string
	s   *storage.Store
	c   *storage.Session
}

var leaseOptions = storage.Options{Window: 4}

func newLeaseWorld(t *testing.T) *leaseWorld {
	w := &leaseWorld{T: t, dir: t.TempDir()}
	w.start()
	w.s.Retention().Retain("2", 0)
	return w
}

func (w *leaseWorld) must(errs ...error) {
	w.Helper()
	if err := errors.Join(errs...); err != nil {
		w.Fatal(err)
	}
}

func (w *leaseWorld) start() {
	w.s = open(w, w.dir, leaseOptions)
	w.c = w.s.NewSession()
}

func (w *leaseWorld) restart(stop func(*storage.Store) error) {
	w.must(stop(w.s))
	if rep, err := offline.Check(w.dir, nil); err != nil || len(rep.Problems) > 0 {
		w.Fatalf("Check: %v, %+v", err, rep.Problems)
	}
	time.Sleep(24 * time.Hour) // or the wall clock is wrong by that much
	w.start()
}

// promote replaces the master by a slave that starts from a snapshot or from the log.
func (w *leaseWorld) promote(snapshot bool) {
	if w.dir = w.TempDir(); snapshot {
		w.must(w.s.Checkpoint(w.Context()))
		copyTo(w.T, w.s, w.dir)
	}
	slave := openSlave(w.T, w.dir, leaseOptions)
	ship(w.T, w.s, slave, 1<<20)
	w.must(storage.Abandon(w.s), slave.Promote())
	w.s, w.c = slave, slave.NewSession()
}

func (w *leaseWorld) lease(d time.Duration, tag string) storage.Pick {
	w.Helper()
	return storage.Pick{Receipt: reserve(w, w.c, storage.ReserveOptions{Lease: d, Tag: []byte(tag)}).Receipt}
}

func (w *leaseWorld) wantStale(p storage.Pick) {
	w.Helper()
	if err := w.c.Ack(q, p); !errors.Is(err, storage.ErrNotFound) {
		w.Fatalf("ack with a stale receipt: got %v, want %v", err, storage.ErrNotFound)
	}
}

// eachLeaseEvent runs test for each way to change the master. Leases of at least the given age must survive it.
func eachLeaseEvent(t *testing.T, test func(w *leaseWorld, age time.Duration, event func())) {
	for _, e := range []struct {
		name string
		age  time.Duration
		do   func(w *leaseWorld)
	}{
		{"restart", 0, func(w *leaseWorld) { w.restart((*storage.Store).Close) }},
		{"handover", 0, func(w *leaseWorld) { w.must(w.s.StepDown(testMaster)); w.promote(false) }},
		{"failed handover", 0, func(w *leaseWorld) { w.must(w.s.StepDown(testMaster), w.s.Promote()) }},
		{"crash", storage.LeaseWindow, func(w *leaseWorld) { w.restart(storage.Abandon) }},
		{"failover", storage.LeaseWindow, func(w *leaseWorld) { w.promote(false) }},
		{"failover from a snapshot", storage.LeaseWindow, func(w *leaseWorld) { w.promote(true) }},
	} {
		t.Run(e.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newLeaseWorld(t)
				test(w, e.age, func() { e.do(w) })
			})
		})
	}
}

func TestLeasesSurvive(t *testing.T) {
	eachLeaseEvent(t, func(w *leaseWorld, age time.Duration, event func()) {
		w.must(w.s.ChangeSettings(settings.Scope{Name: "q"}, func(v *settings.Values) error {
			return errors.Join(v.Parse("max_reserved", "3"), v.Parse("max_deliveries", "1"))
		}))
		putReq(w, w.c, "q", storage.PutRequest{Body: []byte("was delayed"), Delay: time.Second})
		putReq(w, w.c, "q", storage.PutRequest{Body: []byte("expires"), Expire: time.Now().Add(3 * time.Second)})
		putMany(w, w.s, "q", 2, 100<<10)
		time.Sleep(1500 * time.Millisecond)
		first := w.lease(time.Minute, "")
		w.lease(time.Minute, "tag")
		time.Sleep(2 * time.Second)
		touched := w.lease(time.Minute, "")
		time.Sleep(age)
		w.must(w.c.Touch(q, touched, time.Hour), w.c.Commit())
		event()

		wantCounts(w, w.s, "q", 4, 1, 3)
		if body, ok := get(w, w.c, "q"); ok {
			w.Fatalf("got %.20q despite max_reserved", body)
		}
		if i, err := w.c.Info(q, touched); err != nil || i.Lease != time.Hour || i.Deliveries != 0 {
			w.Fatalf("got %+v, %v, want a lease of an hour and no failed delivery", i, err)
		}
		w.must(w.c.Ack(q, first), w.c.Ack(q, storage.Pick{Tag: []byte("tag")}), w.c.Ack(q, touched), w.c.Commit())
		w.lease(time.Minute, "")
		w.wantStale(first)
		wantCounts(w, w.s, "q", 1, 0, 1)
	})
}

func TestEndedLeasesStayEnded(t *testing.T) {
	eachLeaseEvent(t, func(w *leaseWorld, _ time.Duration, event func()) {
		c := w.c
		put(w, c, "q", "purged")
		picks := []storage.Pick{w.lease(time.Hour, "")}
		time.Sleep(storage.LeaseWindow)
		_, err := w.s.Purge(q)
		w.must(err)
		endings := []func(p storage.Pick) error{
			func(p storage.Pick) error { defer time.Sleep(2 * time.Second); return c.Touch(q, p, time.Second) },
			func(p storage.Pick) error { return c.Ack(q, p) },
			func(p storage.Pick) error { return c.Touch(q, p, 0) },
			func(p storage.Pick) error { return c.Release(q, p, 0) },
			func(p storage.Pick) error { return c.Release(q, p, 100*time.Hour) },
			func(p storage.Pick) error { return c.Requeue(q, p, 0) },
			func(p storage.Pick) error { return c.Fail(q, p, storage.Failure{How: queue.RetryNever}) },
			func(p storage.Pick) error { return c.ReplaceBody(q, p.Receipt, []byte("new"), 0, time.Time{}) },
			func(p storage.Pick) error { return c.Fail(q, p, storage.Failure{}) },
		}
		for range endings {
			put(w, c, "q", "job")
			picks = append(picks, w.lease(time.Hour, ""))
		}
		time.Sleep(storage.LeaseWindow)
		w.must(w.s.Checkpoint(w.Context()))
		for i, end := range endings {
			w.must(end(picks[i+1]), c.Commit())
		}
		event()
		wantCounts(w, w.s, "q", 7, 6, 0)
		for range 6 {
			w.lease(time.Hour, "")
		}
		for _, p := range picks {
			w.wantStale(p)
		}
	})
}

func TestShortLeasesCostNoRecord(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newLeaseWorld(t)
		putMany(t, w.s, "q", 50, 1)
		before := storage.Staged(w.s)
		for range 50 {
			p := w.lease(time.Hour, "")
			time.Sleep(240 * time.Millisecond)
			w.must(w.c.Ack(q, p), w.c.Commit())
		}
		if got := storage.Staged(w.s) - before; got != 50 {
			t.Errorf("got %d records, want only the 50 acks", got)
		}
	})
}

func TestLeaseExpiresDespiteCrashes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newLeaseWorld(t)
		put(t, w.c, "q", "job")
		w.lease(5*time.Second, "")
		seconds := 0
		for ; w.s.Stats().Reserved > 0 && seconds < 20; seconds++ {
			time.Sleep(time.Second)
			w.restart(storage.Abandon)
		}
		if seconds < 5 || seconds > 10 {
			t.Errorf("a lease of 5 s lasted for %d s of uptime", seconds)
		}
	})
}

// The leases need several log segments, and their messages are cold at the start.
func TestManyLeases(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // no time passes, so Close has to log them all
		n := testmode.Size(100_000, 5000)
		dir, o := t.TempDir(), storage.Options{MaxHeld: n, SegmentBytes: int64(n) * 16}
		w := &leaseWorld{T: t, s: open(t, dir, o)}
		w.c = w.s.NewSession()
		putMany(t, w.s, "q", n, 1)
		var picks []storage.Pick
		for range n {
			picks = append(picks, w.lease(time.Hour, ""))
		}
		w.must(w.s.Close())
		s := open(t, dir, o)
		wantCounts(t, s, "q", int64(n), 0, int64(n))
		c := s.NewSession()
		for _, p := range picks {
			w.must(c.Ack(q, p))
		}
		w.must(c.Commit())
		wantCounts(t, s, "q", 0, 0, 0)
	})
}

func TestReceiptsAfterLostRecords(t *testing.T) {
	for _, backup := range []bool{false, true} {
		t.Run(fmt.Sprint("backup ", backup), func(t *testing.T) {
			w, dir := newLeaseWorld(t), t.TempDir()
			put(t, w.c, "q", "job")
			if backup {
				w.must(w.s.SnapshotTo(t.Context(), filepath.Join(dir, "tree")))
			} else {
				slave := openSlave(t, dir, leaseOptions)
				ship(t, w.s, slave, 1<<20)
				w.must(slave.Close())
			}
			w.must(w.s.Close())
			w.start() // with a block of receipts that the copy does not know
			old := w.lease(time.Hour, "")
			w.dir = dir
			w.start()
			w.lease(time.Hour, "")
			w.wantStale(old)
		})
	}
}

func TestUnsentLeasesAreNotHandedOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := &leaseWorld{T: t, s: lead(t, &fakeConsensus{}, storage.Options{})}
		w.c = w.s.NewSession()
		waiter, _ := wait(w.s.NewSession(), storage.ReserveOptions{Lease: time.Hour})
		putMany(t, w.s, "q", 3, 1)
		sent := w.lease(time.Hour, "")
		w.must(w.c.Commit())
		w.lease(time.Hour, "")
		w.must(w.s.StepDown(""))
		if err := w.c.Commit(); !errors.Is(err, storage.ErrDeposed) {
			t.Errorf("Commit of a lease after the handover: got %v, want %v", err, storage.ErrDeposed)
		}
		if _, _, ok, _ := waiter.Take(); ok {
			t.Error("a waiter got a lease after the handover")
		}
		w.must(w.s.Promote())
		wantCounts(t, w.s, "q", 3, 2, 1)
		w.must(w.s.NewSession().Ack(q, sent))
	})
}

// Otherwise a stopped master could not follow its promoted slave.
func TestCloseAddsNothingToSavedLeases(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newLeaseWorld(t)
		put(t, w.c, "q", "job")
		w.lease(time.Hour, "")
		w.must(w.s.SaveLeases())
		want := storage.Staged(w.s)
		time.Sleep(10 * time.Second)
		w.must(w.s.Close())
		if got := storage.Staged(w.s); got != want {
			t.Errorf("the log ends at %d, want %d", got, want)
		}
	})
}

func TestLeasesOnFullDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const n = 5000
		disk, dir := faultfs.New(), t.TempDir()
		o := storage.Options{FS: disk, SegmentBytes: 64 << 10, MaxHeld: n, RetainAll: true} // no segment is recycled
		w := &leaseWorld{T: t, s: open(t, dir, o)}
		w.c = w.s.NewSession()
		putMany(t, w.s, "q", n, 1)
		disk.SetSpace(0)
		before, first := storage.Staged(w.s), w.lease(time.Hour, "")
		for range n - 1 {
			w.lease(time.Hour, "")
		}
		time.Sleep(storage.LeaseWindow)
		if logged := storage.Staged(w.s) - before; logged >= n {
			t.Fatalf("the log had room for %d records", logged)
		}
		w.must(w.c.Ack(q, first), w.c.Commit())
		disk.SetSpace(-1)
		time.Sleep(storage.LeaseWindow)
		w.must(storage.Abandon(w.s))
		wantCounts(t, open(t, dir, o), "q", n-1, 0, n-1)
	})
}

func TestCorruptionCostsOneLease(t *testing.T) {
	for text, ready := range map[string]int64{"first tag": 1, "first body": 0} {
		t.Run(text, func(t *testing.T) {
			w := newLeaseWorld(t)
			put(t, w.c, "q", "first body")
			put(t, w.c, "q", "second body")
			first, second := w.lease(time.Hour, "first tag"), w.lease(time.Hour, "")
			w.must(w.s.Close())
			path := filepath.Join(w.dir, "tree")
			b, err := os.ReadFile(path)
			w.must(err, os.WriteFile(path, bytes.ReplaceAll(b, []byte(text), bytes.ToUpper([]byte(text))), 0o600))
			w.start()
			if w.wantStale(first); !w.s.Corrupt() {
				t.Error("the corruption is not reported")
			}
			w.must(w.s.Close())
			_, err = offline.Repair(w.dir, false, nil, nil)
			w.must(err)
			w.start()
			wantCounts(t, w.s, "q", ready+1, ready, 1)
			w.must(w.c.Ack(q, second))
		})
	}
}

func TestAckOfLoggedLeaseWaitsForMajority(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fakeConsensus{}
		w := &leaseWorld{T: t, s: lead(t, f, storage.Options{})}
		w.c = w.s.NewSession()
		put(t, w.c, "q", "job")
		p := w.lease(time.Hour, "")
		w.must(w.c.Commit())
		time.Sleep(storage.LeaseWindow)
		f.set(func() { f.deposed = true })
		if err := errors.Join(w.c.Ack(q, p), w.c.Commit()); !errors.Is(err, storage.ErrDeposed) {
			t.Errorf("got %v, want %v", err, storage.ErrDeposed)
		}
	})
}

// Another field would break the unkeyed literals of released programs, which apidiff does not report.
var _ = storage.Pick(struct {
	Receipt uint64
	Tag     []byte
}{})

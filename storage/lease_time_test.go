package storage_test

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"qserver/storage"
	"qserver/storage/ulog"
)

// wantLeaseLeft checks that the only lease expires after about this time.
func (w *leaseWorld) wantLeaseLeft(d time.Duration) {
	w.Helper()
	time.Sleep(d - 900*time.Millisecond)
	if w.s.Stats().Reserved != 1 {
		w.Fatal("the lease has expired early")
	}
	time.Sleep(time.Second)
	if w.s.Stats().Reserved != 0 {
		w.Fatal("the lease has not expired")
	}
}

func TestFreezeDoesNotCountAgainstLeases(t *testing.T) {
	const frozen, left = 40 * time.Second, 10 * time.Second
	freeze := func(w *leaseWorld) { synctest.Wait(); storage.Freeze(w.s, frozen, func() {}) }
	for name, run := range map[string]func(*leaseWorld, storage.Pick){
		"the timer is first": func(w *leaseWorld, _ storage.Pick) { freeze(w) },
		"a touch is first": func(w *leaseWorld, p storage.Pick) {
			storage.Freeze(w.s, frozen, func() {
				if info, err := w.c.Info(q, p); err != nil || info.Lease.Round(time.Second) != left {
					w.Errorf("%v of the lease is left: %v", info.Lease, err)
				}
				w.must(w.c.Touch(q, p, left), w.c.Commit())
			})
		},
		"around a restart":   func(w *leaseWorld, _ storage.Pick) { freeze(w); w.restart((*storage.Store).Close); freeze(w) },
		"before a promotion": func(w *leaseWorld, _ storage.Pick) { freeze(w); w.must(w.s.SaveLeases()); w.promote(false) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newLeaseWorld(t)
				put(t, w.c, "q", "job")
				p := w.lease(2*left, "")
				time.Sleep(left)
				run(w, p)
				w.wantLeaseLeft(left)
			})
		})
	}
}

func TestStalledRecently(t *testing.T) {
	for _, tt := range []struct {
		leased bool
		frozen time.Duration
		want   bool
	}{
		{leased: true, frozen: 100 * time.Millisecond},
		{leased: true, frozen: 400 * time.Millisecond, want: true},
		{frozen: 100 * time.Millisecond},
		{frozen: 1400 * time.Millisecond, want: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			w := newLeaseWorld(t)
			put(t, w.c, "q", "job")
			if tt.leased {
				w.lease(time.Hour, "")
			}

			time.Sleep(10 * time.Second)
			synctest.Wait()
			storage.Freeze(w.s, tt.frozen, func() {})
			put(t, w.c, "q", "job")
			if got := w.s.StalledRecently(); got != tt.want {
				t.Errorf("%+v: got %t after the freeze", tt, got)
			}

			time.Sleep(2 * time.Second)
			if w.s.StalledRecently() {
				t.Errorf("%+v: got true two seconds later, want false", tt)
			}
		})
	}
}

// The worker waits for its reply, and can send no extension meanwhile. Other clients keep the store awake.
func TestStalledCommitDoesNotCountAgainstLeases(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fakeConsensus{}
		w := &leaseWorld{T: t, s: lead(t, f, storage.Options{})}
		w.c = w.s.NewSession()
		put(t, w.c, "q", "job")
		w.lease(10*time.Second, "")
		w.must(w.c.Commit())
		synctest.Wait()
		f.delay = 40 * time.Second
		var worker sync.WaitGroup
		worker.Go(func() { enqueueAndCommit(t, w.c) })
		synctest.Wait()
		f.delay = 0
		for range 400 {
			w.s.NewSession().Close()
			time.Sleep(100 * time.Millisecond)
		}
		worker.Wait()
		w.wantLeaseLeft(10 * time.Second)
	})
}

// A machine that is always late delays the expiry, but cannot prevent it.
func TestLeasesExpireOnABusyMachine(t *testing.T) {
	for late, rounds := range map[time.Duration]int{250 * time.Millisecond: 12, 5 * time.Second: 10} {
		synctest.Test(t, func(t *testing.T) {
			w := newLeaseWorld(t)
			put(t, w.c, "q", "job")
			p := w.lease(3*time.Second, "")
			for range rounds {
				synctest.Wait()
				storage.Freeze(w.s, late, func() {})
			}
			synctest.Wait()
			w.wantStale(p)
		})
	}
}

// This test uses real time, because simulated time stops while a goroutine waits for the log's mutex.
func TestStalledDiskDoesNotCountAgainstLeases(t *testing.T) {
	disk := &stallingDisk{FS: ulog.OS{}}
	w := &leaseWorld{T: t, s: open(t, t.TempDir(), storage.Options{FS: disk})}
	w.c = w.s.NewSession()
	put(t, w.c, "q", "job")
	p := w.lease(time.Hour, "")
	leaseLeft := func() time.Duration {
		info, err := w.c.Info(q, p)
		if err != nil {
			t.Error(err)
		}
		return info.Lease
	}
	disk.stall.Lock()
	var producer sync.WaitGroup
	producer.Go(func() { enqueueAndCommit(t, w.s.NewSession()) })
	defer producer.Wait()
	defer disk.stall.Unlock()
	for last, left := time.Duration(0), leaseLeft(); left != last; last, left = left, leaseLeft() {
		if left < 59*time.Minute {
			t.Fatal("the lease runs down while an fsync hangs")
		}
		time.Sleep(10 * time.Millisecond)
	}
}

// stallingDisk is a disk whose fsync hangs while stall is locked.
type stallingDisk struct {
	ulog.FS
	stall sync.RWMutex
}

func (d *stallingDisk) OpenFile(name string, flag int) (ulog.File, error) {
	f, err := d.FS.OpenFile(name, flag)
	return stallingFile{f, d}, err
}

type stallingFile struct {
	ulog.File
	disk *stallingDisk
}

func (f stallingFile) Sync() error {
	f.disk.stall.RLock()
	defer f.disk.stall.RUnlock()
	return f.File.Sync()
}

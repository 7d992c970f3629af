package storage_test

import (
	"cmp"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/testdisk"
	"qserver/e2e/support/testmode"
	"qserver/storage"
	"qserver/storage/datadir"
	"qserver/storage/offline"
	"qserver/storage/ulog"
)

// Compacting the tree and shrinking the log need free space themselves, and so does the checkpoint that empties the tree.
func TestDrainedStoreFreesDiskThatOthersFilled(t *testing.T) {
	const size = 100 << 10
	for name, tt := range map[string]struct {
		options             storage.Options
		stored, fresh, left int  // messages in the tree, only in the log, and not drained
		producing           bool // enqueues continue into the spare segment, and no other fits
		restart             bool
	}{
		"tree without free pages":  {stored: 90},
		"small segments":           {options: storage.Options{SegmentBytes: 1 << 20}, stored: 100},
		"large tree":               {stored: 300},
		"checkpoint behind":        {stored: 100, fresh: 50},
		"only the log is large":    {fresh: 100},
		"messages left":            {stored: 300, left: 30},
		"replicated":               {options: storage.Options{LogSegments: 4}, stored: 100, left: 1},
		"no spare segment":         {stored: 190, producing: true},
		"restart before the drain": {stored: 200, restart: true},
	} {
		t.Run(name, func(t *testing.T) {
			disk, resize := testdisk.Small(t, 1<<30)
			synctest.Test(t, func(t *testing.T) {
				dir, o := filepath.Join(disk, "data"), tt.options
				o.SegmentBytes, o.Sync = cmp.Or(o.SegmentBytes, ulog.DefaultSegmentBytes), storage.SyncNever
				s := open(t, dir, o)
				putMany(t, s, "left", tt.left, size)
				putMany(t, s, "q", tt.stored, size)
				if err := s.Checkpoint(t.Context()); err != nil {
					t.Fatal(err)
				}
				putMany(t, s, "q", tt.fresh, size)
				time.Sleep(1500 * time.Millisecond)
				free, total, err := datadir.Space(disk)
				if err != nil {
					t.Fatal(err)
				}
				resize(total - free + 1<<20)
				fillDisk(t, filepath.Join(disk, "other"))
				want := tt.stored + tt.fresh
				if tt.producing {
					want += putUntilFull(t, s, 0, size)
				}
				time.Sleep(2 * time.Second)
				if tt.restart {
					if err := s.Close(); err != nil {
						t.Fatal(err)
					}
					s = open(t, dir, o)
				}
				if n := len(drain(t, s, "q")); n != want {
					t.Fatalf("drained %d messages, want %d", n, want)
				}
				time.Sleep(30 * time.Second)
				if st := s.Stats(); s.Writable() != nil || st.TreeBytes >= 8<<20 {
					t.Fatalf("Writable = %v, with a tree of %d bytes and a log of %d", s.Writable(), st.TreeBytes, st.LogBytes)
				}
				putMany(t, s, "q", 3, 10)
				if err := errors.Join(storage.Abandon(s), os.Remove(filepath.Join(disk, "other"))); err != nil {
					t.Fatal(err)
				}
				s = open(t, dir, o)
				wantInOrder(t, drain(t, s, "q"), 3)
				wantInOrder(t, drain(t, s, "left"), tt.left)
			})
		})
	}
}

// Acks take memory until the next checkpoint. Gets must not wait for one that has no space: only the drain can free some.
func TestGetsDoNotWaitOnFullDisk(t *testing.T) {
	n := testmode.Size(20_000, 5000)
	disk, resize := testdisk.Small(t, 1<<30)
	synctest.Test(t, func(t *testing.T) {
		dir, o := filepath.Join(disk, "data"), storage.Options{SegmentBytes: 16 << 20, Sync: storage.SyncNever}
		s := open(t, dir, o)
		putMany(t, s, "q", n, 1000)
		if err := errors.Join(s.Checkpoint(t.Context()), s.Close()); err != nil {
			t.Fatal(err)
		}
		if _, _, err := offline.Defrag(dir, nil); err != nil { // leaves the tree no free pages
			t.Fatal(err)
		}
		o.Memory = 512 << 10
		s = open(t, dir, o)
		time.Sleep(1500 * time.Millisecond)
		free, total, err := datadir.Space(disk)
		if err != nil {
			t.Fatal(err)
		}
		resize(total - free + 1<<20)
		fillDisk(t, filepath.Join(disk, "other"))
		began := time.Now()
		wantInOrder(t, drain(t, s, "q"), n)
		if took := time.Since(began); took > 20*time.Second {
			t.Errorf("the drain waited for %v", took)
		}
	})
}

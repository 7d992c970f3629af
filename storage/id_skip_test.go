package storage_test

import (
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"qserver/storage"
	"qserver/storage/datadir"
	"qserver/storage/offline"
	"qserver/storage/ulog"
)

// slaveOf returns a slave in dir that has all the records of master.
func slaveOf(t *testing.T, master *storage.Store, dir string) *storage.Store {
	slave := openSlave(t, dir, storage.Options{})
	ship(t, master, slave, 1<<20)
	return slave
}

// Each case returns a directory with the data of a master, which then enqueues a job that the directory lacks.
func TestLostIDsAreNotIssuedAgain(t *testing.T) {
	copyOf := func(t *testing.T, dir string) string {
		target := t.TempDir()
		noErrors(t, os.CopyFS(target, os.DirFS(dir)))
		return target
	}
	snapshot := func(t *testing.T, s *storage.Store, _ string) string {
		dir := t.TempDir()
		noErrors(t, s.SnapshotTo(t.Context(), datadir.TreePath(dir)))
		return dir
	}
	slaveAfter := func(finish func(slave *storage.Store) error) func(*testing.T, *storage.Store, string) string {
		return func(t *testing.T, s *storage.Store, _ string) string {
			dir := t.TempDir()
			slave := slaveOf(t, s, dir)
			noErrors(t, finish(slave), storage.Abandon(slave))
			return dir
		}
	}

	for name, fork := range map[string]func(t *testing.T, s *storage.Store, dir string) string{
		"snapshot":            snapshot,
		"promotion":           slaveAfter((*storage.Store).Promote),
		"a new cluster":       slaveAfter((*storage.Store).PromoteFirst),
		"a slave's directory": slaveAfter(func(*storage.Store) error { return nil }),
		"power cut":           func(t *testing.T, _ *storage.Store, dir string) string { return copyOf(t, dir) },
		"promotion, then a switchover": func(t *testing.T, s *storage.Store, _ string) string {
			promoted := slaveOf(t, s, t.TempDir())
			noErrors(t, promoted.Promote())

			dir := t.TempDir()
			successor := slaveOf(t, promoted, dir)
			_, err := successor.TakeOver(true /* isSwitchover */)
			noErrors(t, err, successor.Close())
			return dir
		},
		"repair": func(t *testing.T, s *storage.Store, dir string) string {
			noErrors(t, s.Checkpoint(t.Context()))
			dir = copyOf(t, dir)
			noErrors(t, datadir.UnmarkIncomplete(dir, ulog.OS{}))
			for _, segment := range segments(t, dir) {
				noErrors(t, os.WriteFile(filepath.Join(datadir.LogPath(dir), filepath.Base(segment)), []byte("junk"), 0o600))
			}

			_, err := offline.Repair(dir, false /* cut */, nil /* progress */, nil /* notify */)
			noErrors(t, err)
			return dir
		},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			master := open(t, dir, storage.Options{Sync: storage.SyncNever})
			put(t, master.NewSession(), "q", "kept")
			dir = fork(t, master, dir)
			lost := put(t, master.NewSession(), "q", "lost")

			noErrors(t, storage.Abandon(open(t, dir, storage.Options{}))) // the skip is durable before any enqueue
			s := open(t, dir, storage.Options{})
			first := put(t, s.NewSession(), "q", "new")
			if first < lost+60_000_000 {
				t.Errorf("got the ID %d, want one far beyond the lost %d", first, lost)
			}
			if got, want := drain(t, s, "q"), []string{"kept", "new"}; !slices.Equal(got, want) {
				t.Errorf("got %q, want %q", got, want)
			}

			noErrors(t, s.Close())
			if next := put(t, open(t, dir, storage.Options{}).NewSession(), "q", "next"); next != first+1 {
				t.Errorf("got the ID %d after a restart, want %d", next, first+1)
			}
		})
	}
}

func TestSwitchoverSkipsNoIDs(t *testing.T) {
	master := open(t, t.TempDir(), storage.Options{})
	last := put(t, master.NewSession(), "q", "old")
	slave := slaveOf(t, master, t.TempDir())
	_, err := slave.TakeOver(true /* isSwitchover */)
	noErrors(t, err)

	if got := put(t, slave.NewSession(), "q", "new"); got != last+1 {
		t.Errorf("got the ID %d, want %d", got, last+1)
	}
}

func TestEachRestoreOfABackupHasItsOwnIDs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		original := open(t, t.TempDir(), storage.Options{})
		last := put(t, original.NewSession(), "q", "kept")

		for range 8 {
			dir := t.TempDir()
			noErrors(t, original.SnapshotTo(t.Context(), datadir.TreePath(dir)))
			noErrors(t, storage.RenewSnapshot(datadir.TreePath(dir), false /* recount */))

			restored := open(t, dir, storage.Options{})
			id := put(t, restored.NewSession(), "q", "new")
			if id < last+300_000_000 || id >= 1<<53 {
				t.Fatalf("got the ID %d, want one far beyond %d, and exact in JavaScript", id, last)
			}
			last = id

			noErrors(t, restored.Close())
			time.Sleep(10 * time.Minute)
		}
	})
}

// A purge names the last ID that it covers. If that included skipped IDs, it would swallow the jobs of a successor that
// ignores the skip, as release 1.9 does.
func TestPurgeCoversNoSkippedIDs(t *testing.T) {
	master := open(t, t.TempDir(), storage.Options{})
	last := put(t, master.NewSession(), "q", "old")
	slave := slaveOf(t, master, t.TempDir())
	noErrors(t, slave.Promote())

	if got := storage.LatestID(slave); got != last {
		t.Errorf("got the latest ID %d, want %d", got, last)
	}
}

func TestSkippedIDsTakeNoMemory(t *testing.T) {
	master := open(t, t.TempDir(), storage.Options{})
	put(t, master.NewSession(), "q", "old")
	slave := slaveOf(t, master, t.TempDir())
	noErrors(t, slave.Promote())
	put(t, slave.NewSession(), "q", "new")

	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	drain(t, slave, "q")
	runtime.ReadMemStats(&after)

	if allocated := after.TotalAlloc - before.TotalAlloc; allocated > 8<<20 {
		t.Errorf("two acks have allocated %d bytes, want less than a bit for each skipped ID", allocated)
	}
}

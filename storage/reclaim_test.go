package storage_test

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"qserver/storage"
	"qserver/storage/datadir"
	"qserver/storage/offline"
	"qserver/storage/ulog"
)

// openGrown returns a store whose tree and log a backlog in q has enlarged.
func openGrown(t *testing.T, dir string, o storage.Options) *storage.Store {
	t.Helper()
	o.SegmentBytes, o.Sync = 16<<20, storage.SyncNever
	s := open(t, dir, o)
	putMany(t, s, "q", 100, 100<<10)
	if err := errors.Join(s.Checkpoint(t.Context()), storage.Housekeep(s)); err != nil {
		t.Fatal(err)
	}
	return s
}

func wantReclaimed(t *testing.T, s *storage.Store, want bool) {
	t.Helper()
	time.Sleep(30 * time.Second)
	if st := s.Stats(); (st.LogBytes <= ulog.SmallBytes && st.TreeBytes < 1<<20) != want {
		t.Fatalf("the log has %d bytes and the tree %d; want them reclaimed: %v", st.LogBytes, st.TreeBytes, want)
	}
}

func wantStream(t *testing.T, s *storage.Store, after ulog.Position) {
	t.Helper()
	stream, err := s.OpenStream("2", after)
	if err = errors.Join(err, s.Sync()); err != nil {
		t.Fatal(err)
	}
	defer stream.Close()
	want := s.SyncedLSN()
	if _, _, end, err := stream.Append(nil, 1<<30); err != nil || end.LSN < want {
		t.Fatalf("the stream ends at LSN %d, want %d: %v", end.LSN, want, err)
	}
}

func TestIdleStoreReclaimsDisk(t *testing.T) {
	for name, tt := range map[string]struct {
		options storage.Options
		left    int
		want    bool
	}{
		"with messages":            {storage.Options{}, 10, true},
		"replicated and drained":   {storage.Options{LogSegments: 4}, 0, true},
		"replicated with messages": {storage.Options{LogSegments: 4}, 10, false},
		"RetainAll":                {storage.Options{RetainAll: true}, 0, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				dir := t.TempDir()
				s := openGrown(t, dir, tt.options)
				drain(t, s, "q")
				putMany(t, s, "q", tt.left, 200)
				wantReclaimed(t, s, tt.want)
				if err := storage.Abandon(s); err != nil {
					t.Fatal(err)
				}
				wantInOrder(t, drain(t, open(t, dir, tt.options), "q"), tt.left)
			})
		})
	}
}

func TestReclaimKeepsLogForAbsentSlave(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openGrown(t, t.TempDir(), storage.Options{LogSegments: 4})
		at := s.Position()
		s.Retention().Retain("2", at.LSN)
		drain(t, s, "q")
		wantReclaimed(t, s, false)
		wantStream(t, s, at)

		at = s.Position()
		s.Retention().Retain("2", at.LSN)
		wantReclaimed(t, s, true)
		putMany(t, s, "q", 1, 10)
		wantStream(t, s, at)
	})
}

func TestReclaimUnderTraffic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openGrown(t, t.TempDir(), storage.Options{})
		drain(t, s, "q")
		time.Sleep(5500 * time.Millisecond)
		wantRotations := func(bytesPerSecond, seconds, want int) {
			t.Helper()
			firstSegments := map[string]bool{}
			for range seconds {
				firstSegments[s.LogFiles()[0].Path] = true
				putMany(t, s, "q", 1, bytesPerSecond)
				wantInOrder(t, drain(t, s, "q"), 1)
				time.Sleep(time.Second)
			}
			if got := len(firstSegments) - 1; got != want {
				t.Fatalf("%d rotations at %d bytes a second, want %d", got, bytesPerSecond, want)
			}
		}
		wantRotations(100<<10, 40, 0)
		wantRotations(1<<10, 300, 1)
	})
}

func TestDefragReclaimsLog(t *testing.T) {
	for name, stop := range map[string]func(*storage.Store) error{"stopped": (*storage.Store).Close, "killed": storage.Abandon} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			s := openGrown(t, dir, storage.Options{LogSegments: 4})
			putMany(t, s, "left", 1000, 200)
			_, err := s.Purge(q)
			if err = errors.Join(err, stop(s)); err != nil {
				t.Fatal(err)
			}
			if before, after, err := offline.Defrag(dir, nil); err != nil || after > 8<<20 || before < after {
				t.Fatalf("%d bytes before, %d after: %v", before, after, err)
			}
			if report, err := offline.Check(dir, nil); err != nil || len(report.Problems) > 0 {
				t.Fatalf("Check: %v, %v", report.Problems, err)
			}
			if state, err := offline.ReadState(dir, testMaster, nil); err != nil || state.Position != s.Position() {
				t.Fatalf("the position is %v, want %v: %v", state.Position, s.Position(), err)
			}
			wantInOrder(t, drain(t, open(t, dir, storage.Options{}), "left"), 1000)
		})
	}
}

func TestDefragKeepsLogForSlaveAndAddsNoneToBackup(t *testing.T) {
	dir, backup := t.TempDir(), t.TempDir()
	s := open(t, dir, storage.Options{SegmentBytes: 64 << 10})
	at := s.Position()
	s.Retention().Retain("2", at.LSN)
	putMany(t, s, "q", 1000, 200)
	if err := errors.Join(s.SnapshotTo(t.Context(), datadir.TreePath(backup)), s.Close()); err != nil {
		t.Fatal(err)
	}
	for _, dir := range []string{dir, backup} {
		if _, _, err := offline.Defrag(dir, nil); err != nil {
			t.Fatal(err)
		}
	}
	wantStream(t, open(t, dir, storage.Options{}), at)
	if _, err := os.Stat(datadir.LogPath(backup)); !errors.Is(err, os.ErrNotExist) {
		t.Fatalf("the backup has a log: %v", err)
	}
}

// The server that was promoted need not be a known slave.
func TestDefragKeepsLogForRejoin(t *testing.T) {
	for name, roles := range map[string][]string{"lost slave": nil, "promoted": {testMaster, ""}, "following": {testMaster}} {
		t.Run(name, func(t *testing.T) {
			must := func(errs ...error) {
				t.Helper()
				if err := errors.Join(errs...); err != nil {
					t.Fatal(err)
				}
			}
			dir, o := t.TempDir(), storage.Options{RetainAll: true}
			s := open(t, dir, o)
			common := s.Position().LSN
			putMany(t, s, "q", 10, 200)
			must(s.Close())
			for _, o.Master = range roles {
				must(open(t, dir, o).Close())
			}
			if roles == nil {
				must(os.WriteFile(datadir.SlavesPath(dir), nil, 0o600))
			}
			export := func() error {
				_, _, defragErr := offline.Defrag(dir, nil)
				at, err := offline.ReadState(dir, testMaster, nil)
				must(defragErr, err)
				return offline.ExportDiverged(dir, filepath.Join(t.TempDir(), "own"), at.History, common, at.Position, at.Names)
			}
			must(export())

			s = open(t, dir, storage.Options{RetainAll: true})
			wantInOrder(t, drain(t, s, "q"), 10)
			must(s.Close())
			if err := export(); !errors.Is(err, offline.ErrLogTooShort) {
				t.Errorf("the log of a drained server was kept: %v", err)
			}
		})
	}
}

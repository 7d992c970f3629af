package storage_test

import (
	"archive/zip"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"qserver/e2e/support/testdisk"
	"qserver/storage"
	"qserver/storage/datadir"
	"qserver/storage/offline"
	"qserver/storage/queue"
	"qserver/storage/replica"
	"qserver/storage/ulog"
)

// The recordings in testdata have their data format in their names. This version cannot write those formats, so they
// must never change. They were made on 2000-01-01, the first day of a synctest bubble.
//
// Each of dedupRecordings has recordedIDs jobs in the queue q, with dedup IDs that last for a century. The server was
// killed while the last 20 were only in the log. In format 3, it had migrated some of the IDs of format 2.
var dedupRecordings = []string{"dedup-1", "dedup-2", "dedup-3"}

const (
	recordedIDs      = 700
	recordedIDFormat = "%08000d"
)

// recorded copies a recording into the directory dir, and returns that.
func recorded(t *testing.T, name, dir string) string {
	t.Helper()
	archive, err := zip.OpenReader(filepath.Join("testdata", name+".zip"))
	noErrors(t, err)
	noErrors(t, os.CopyFS(dir, archive), archive.Close())
	return dir
}

func forEachDedupRecording(t *testing.T, test func(t *testing.T, name string)) {
	for _, name := range dedupRecordings {
		t.Run(name, func(t *testing.T) { test(t, name) })
	}
}

// wantMigrated checks that dir opens with all jobs and dedup IDs of one of dedupRecordings.
func wantMigrated(t *testing.T, dir string) {
	t.Helper()
	wantSound(t, dir)
	s := openManual(t, dir, dedupOptions())
	if rows, want := storage.DedupRows(s), [2]int{0, recordedIDs}; rows != want {
		t.Errorf("old and new dedup rows: got %v, want %v", rows, want)
	}

	wantNewIDs(t, s, recordedIDFormat, recordedIDs, 0)
	wantInOrder(t, drain(t, s, "q"), recordedIDs)
	wantNewIDs(t, s, recordedIDFormat, recordedIDs+1, 1)
	noErrors(t, s.Close())
	wantSound(t, dir)
}

// A step of the migration is one transaction, so a crash after each step covers every state that a power cut can leave.
func TestDedupMigrationSurvivesCrashes(t *testing.T) {
	forEachDedupRecording(t, func(t *testing.T, name string) {
		dir := recorded(t, name, t.TempDir())
		var crashed []string
		var lastDone, lastTotal int64
		o := dedupOptions()
		o.Progress = func(step string, done, total int64) {
			if step == "migrating dedup IDs" {
				crashed = append(crashed, t.TempDir())
				noErrors(t, os.CopyFS(crashed[len(crashed)-1], os.DirFS(dir)))
				lastDone, lastTotal = done, total
			}
		}

		s := openManual(t, dir, o)
		if len(crashed) < 2 || lastDone != lastTotal {
			t.Errorf("got %d steps up to %d of %d IDs, want several steps and all IDs", len(crashed), lastDone, lastTotal)
		}
		if used := s.Stats().MemoryBytes; used > 100<<10 {
			t.Errorf("the IDs take %d bytes of memory", used)
		}
		wantNewIDs(t, s, recordedIDFormat, recordedIDs, 0)
		noErrors(t, storage.Abandon(s))

		for _, dir := range append(crashed, dir) {
			wantMigrated(t, dir)
		}
	})
}

// startOnFullDisk starts a store on a recording that fills its disk. The disk grows in small steps until a start
// succeeds, so that each write that needs space fails once. It returns the directory, and the errors of the starts.
func startOnFullDisk(t *testing.T, name string) (dir string, refusals error) {
	size := int64(64 << 20)
	disk, resize := testdisk.Small(t, size)
	dir = recorded(t, name, filepath.Join(disk, "data"))
	free, _, err := datadir.Space(dir)
	noErrors(t, err)

	for size -= free; ; size += 4 << 10 {
		resize(size)
		s, err := storage.OpenPassive(dir, dedupOptions())
		if err == nil {
			noErrors(t, storage.Abandon(s))
			resize(256 << 20)
			return dir, refusals
		}
		if !errors.Is(err, storage.ErrDiskFull) {
			t.Fatalf("with a disk of %d bytes: got %v, want ErrDiskFull", size, err)
		}
		refusals = errors.Join(refusals, err)
	}
}

func TestOldDataSurvivesAFullDisk(t *testing.T) {
	forEachDedupRecording(t, func(t *testing.T, name string) {
		dir, _ := startOnFullDisk(t, name) // the free pages of the tree may suffice
		wantMigrated(t, dir)
	})
}

// The recording of the power cuts has no log to replay, and its migration needs more than the free pages.
func TestDedupMigrationOnAFullDisk(t *testing.T) {
	const jobs = 20_000

	dir, refusals := startOnFullDisk(t, "../../bench/testdata/format-2")
	if want := "no space to migrate the dedup IDs"; !strings.Contains(fmt.Sprint(refusals), want) {
		t.Errorf("got the errors %v, want %q", refusals, want)
	}

	wantSound(t, dir)
	s := openManual(t, dir, dedupOptions())
	wantCounts(t, s, "old", jobs, jobs, 0)
	if rows, want := storage.DedupRows(s), [2]int{0, jobs}; rows != want {
		t.Errorf("old and new dedup rows: got %v, want %v", rows, want)
	}
}

func TestDedupMigrationOnASlaveWithClockAhead(t *testing.T) {
	dir := recorded(t, "dedup-2", t.TempDir())
	noErrors(t, openSlave(t, dir, storage.WithClockShift(dedupOptions(), 150*365*24*time.Hour)).Close())
	wantMigrated(t, dir)
}

func TestOldDataSurvivesDefragAndRepair(t *testing.T) {
	forEachDedupRecording(t, func(t *testing.T, name string) {
		defragmented := recorded(t, name, t.TempDir())
		_, _, err := offline.Defrag(defragmented, nil)
		noErrors(t, err)
		wantMigrated(t, defragmented)

		repaired := recorded(t, name, t.TempDir())
		corruptTreeKey(t, repaired, "\x01ids")
		if report, err := offline.Repair(repaired, false, nil, nil); err != nil || len(report.Kept) == 0 {
			t.Fatalf("repair: %+v, %v", report, err)
		}
		wantMigrated(t, repaired)
	})
}

// Replicas of release 1.9 switch at the record, so it must precede whatever an older format lacks.
func TestMasterAnnouncesFormat4Once(t *testing.T) {
	for name, tt := range map[string]struct {
		master string
		want   []queue.Kind
	}{
		"master":         {"", []queue.Kind{queue.KindFormat, queue.KindReceipts}},
		"promoted slave": {testMaster, []queue.Kind{queue.KindEpoch, queue.KindFormat}},
	} {
		t.Run(name, func(t *testing.T) {
			dir := recorded(t, "bodies-3", t.TempDir())
			o := storage.Options{Master: tt.master, PromoteOnStart: true, RetainAll: true}
			s := openManual(t, dir, o)
			before := s.Position()
			noErrors(t, s.Close())

			// Neither a slave nor a failed start writes a record.
			s = openManual(t, dir, o)
			if got := s.Position(); got != before {
				t.Fatalf("the log has moved from %v to %v", before, got)
			}
			noErrors(t, s.Close())

			o.Master = ""
			noErrors(t, storage.Abandon(open(t, dir, o)))
			kinds := kindsAfter(t, open(t, dir, o), before)
			if !slices.Equal(kinds[:2], tt.want) || slices.Contains(kinds[2:], queue.KindFormat) {
				t.Errorf("got records of the kinds %v, want %v and no further format", kinds, tt.want)
			}
		})
	}
}

// kindsAfter returns the kinds of the records that follow a position in the log of s.
func kindsAfter(t *testing.T, s *storage.Store, after ulog.Position) (kinds []queue.Kind) {
	t.Helper()
	noErrors(t, s.Sync())
	stream, err := s.OpenStream("2", after)
	noErrors(t, err)
	defer stream.Close()

	for after.LSN < s.Position().LSN {
		payload, _, end, err := stream.Append(nil, 1<<20)
		var batch replica.Batch
		noErrors(t, err, batch.Decode(payload, after, end))
		for _, op := range batch.Ops {
			kinds = append(kinds, op.Kind)
		}
		after = stream.Position()
	}
	return kinds
}

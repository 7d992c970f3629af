package storage_test

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"qserver/e2e/support/testdisk"
	"qserver/storage"
	"qserver/storage/offline"
	"qserver/storage/settings"
)

// TestAnyFileCanBeMissing removes files of a data directory, or replaces them with older copies. The server then has all messages,
// or both it and Check refuse the directory, and Repair reports the loss.
func TestAnyFileCanBeMissing(t *testing.T) {
	options := storage.Options{SegmentBytes: 64 << 10, MinFreeDisk: 1}
	// In steps, a number enqueues that many messages, and "copy" takes the older copy. The server is killed at the end.
	for name, steps := range map[string][]any{
		"before the first checkpoint": {20, "copy", 200},
		"after a checkpoint":          {100, "checkpoint", 20, "copy", 100, "checkpoint", 150},
		"checkpoint in last segment":  {10, "copy", 10, "checkpoint", 10},
		"after a restart":             {100, "copy", 10, "restart", 10},
		"after a restore":             {50, "restore", 20, "copy", 100},
		"stopped":                     {100, "checkpoint", "copy", 100, "restart"},
	} {
		t.Run(name, func(t *testing.T) {
			dir, total := t.TempDir(), 0
			var older testdisk.Image
			s, err := storage.OpenPassive(dir, options)
			for _, step := range steps {
				if err != nil {
					t.Fatal(err)
				}
				switch step {
				case "copy":
					older = testdisk.ReadImage(t, dir)
				case "checkpoint":
					err = s.Checkpoint(t.Context())
				case "restore", "restart":
					closing := s
					if step == "restore" {
						dir = t.TempDir()
						err = errors.Join(s.Checkpoint(t.Context()), s.SnapshotTo(t.Context(), filepath.Join(dir, "tree")))
					}
					if err = errors.Join(err, closing.Close()); err == nil {
						s, err = storage.OpenPassive(dir, options)
					}
				default:
					for range step.(int) / 10 {
						putMany(t, s, "q", 8, 1000)
						putGrouped(t, s)
					}
					total += step.(int)
				}
			}
			if err := errors.Join(err, storage.Abandon(s)); err != nil {
				t.Fatal(err)
			}
			image := testdisk.ReadImage(t, dir)
			for _, loss := range image.Losses(older) {
				// An older log that still reaches the checkpoint looks like one whose server was killed earlier.
				if loss.Name == "older ulog" && slices.Equal(image["tree"], older["tree"]) {
					continue
				}
				t.Run(loss.Name, func(t *testing.T) { wholeOrRefused(t, loss.Image, options, total) })
			}
		})
	}
}

// putGrouped enqueues two messages with groups. One is a retry that holds an ordered group for an instant.
func putGrouped(t *testing.T, s *storage.Store) {
	c := s.NewSession()
	defer c.Close()
	body := make([]byte, 1000)
	putReq(t, c, "q", storage.PutRequest{Body: body, Group: "shared"})
	name := fmt.Sprint("ordered", s.AppliedLSN())
	putReq(t, c, name, storage.PutRequest{Body: body, Group: name, GroupLimit: settings.GroupOrdered})
	get(t, c, name)
	if err := errors.Join(c.Release([]byte(name), storage.Pick{}, time.Millisecond), c.Commit()); err != nil {
		t.Fatal(err)
	}
}

func wholeOrRefused(t *testing.T, image testdisk.Image, options storage.Options, total int) {
	serve := func(dir string) (int, error) {
		s, err := storage.OpenPassive(dir, options)
		if err != nil {
			return 0, err
		}
		waitFor(t, "the retries", func() bool { return storage.RunTimers(s) != nil || s.Stats().Delayed == 0 })
		live, err := takeAll(s)
		return len(live), errors.Join(err, storage.Abandon(s))
	}
	dir := image.Write(t)
	report, err := offline.Check(dir, nil)
	if err != nil {
		t.Fatalf("Check: %v", err)
	}
	served, err := serve(dir)
	if (err != nil) != (len(report.Problems) > 0) {
		t.Fatalf("the start returns %v, and Check reports %+v", err, report.Problems)
	}
	if err == nil {
		if served != total {
			t.Errorf("served %d of %d messages without an error", served, total)
		}
		return
	}
	if !errors.Is(err, storage.ErrCorrupt) || !strings.Contains(err.Error(), dir) {
		t.Errorf("got %v, want %v and a file name", err, storage.ErrCorrupt)
	}
	if left := testdisk.ReadImage(t, dir); !maps.EqualFunc(left.Replace(nil, "lock"), image.Replace(nil, "lock"), slices.Equal) {
		t.Errorf("the refusal has changed the directory: it has %q", left.Names(""))
	}
	repaired, err := offline.Repair(dir, false, nil, nil)
	if err != nil {
		t.Fatalf("Repair: %v", err)
	}
	if report, err := offline.Check(dir, nil); err != nil || len(report.Problems) > 0 {
		t.Errorf("Check after Repair: %v, %+v", err, report.Problems)
	}
	if served, err = serve(dir); err != nil || served != total && len(repaired.Missing) == 0 {
		t.Errorf("after Repair: served %d of %d messages, %v; it has reported %+v", served, total, err, repaired)
	}
}

// A crash can interrupt the installation of a snapshot after it has removed the old log.
func TestCheckDuringSnapshotInstallation(t *testing.T) {
	dir := t.TempDir()
	s := open(t, dir, storage.Options{})
	putMany(t, s, "q", 10, 10)
	err := errors.Join(s.Checkpoint(t.Context()), os.Mkdir(filepath.Join(dir, "incoming"), 0o700),
		s.SnapshotTo(t.Context(), filepath.Join(dir, "incoming", "tree")), s.Close(), os.RemoveAll(filepath.Join(dir, "ulog")))
	if err != nil {
		t.Fatal(err)
	}
	wantChecked(t, dir, map[string]int64{"q": 10}, -1)
}

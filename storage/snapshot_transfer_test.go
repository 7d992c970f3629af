package storage_test

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/storage"
	"qserver/storage/datadir"
)

// A store that takes records makes the work rest for four times its length, one that doesn't for no time.
func TestPacer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := open(t, t.TempDir(), storage.Options{})
		p := s.NewPacer()
		wantRest := func(when string, worked, want time.Duration) {
			t.Helper()
			begin := time.Now()
			p.Rest(worked)
			if got := time.Since(begin); got != want {
				t.Errorf("%s: it rests for %v, want %v", when, got, want)
			}
		}
		wantRest("before it has looked", 10*time.Millisecond, 40*time.Millisecond)
		time.Sleep(time.Second)
		wantRest("idle", 10*time.Second, 0)
		time.Sleep(time.Second)
		putMany(t, s, "q", 200, 1)
		wantRest("after little work", 125*time.Microsecond, 0)
		wantRest("after a little more", 125*time.Microsecond, time.Millisecond)
		wantRest("busy", 10*time.Millisecond, 40*time.Millisecond)
	})
}

// copyTo makes dir a slave's folder with the master's tree.
func copyTo(t *testing.T, master *storage.Store, dir string) {
	t.Helper()
	path, err := master.WriteSnapshot("2", func(int64, int64) error { return nil })
	if err != nil {
		t.Fatal(err)
	}
	part := storage.IncomingPart(dir)
	if err := errors.Join(os.MkdirAll(filepath.Dir(part), 0o700), os.Rename(path, part)); err != nil {
		t.Fatal(err)
	}
	if _, err := storage.PrepareSnapshot(dir, master.History(), testMaster, nil); err != nil {
		t.Fatal(err)
	}
}

// A copy that was cut, or that was changed on its way, never serves; one that is whole takes the place of what was there.
func TestCopyInstalls(t *testing.T) {
	master := open(t, t.TempDir(), storage.Options{})
	c := master.NewSession()
	defer c.Close()
	for i := range 100 {
		put(t, c, "q", fmt.Sprint("message ", i))
	}
	dir := t.TempDir()
	slave := openSlave(t, dir, storage.Options{})
	path, err := master.WriteSnapshot("2", func(int64, int64) error { return nil })
	if err != nil {
		t.Fatal(err)
	}
	whole, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	part := storage.IncomingPart(dir)
	if err := os.MkdirAll(filepath.Dir(part), 0o700); err != nil {
		t.Fatal(err)
	}
	changed := bytes.Clone(whole)
	changed[bytes.Index(changed, []byte("message 50"))] ^= 1
	for name, b := range map[string][]byte{"cut": whole[:len(whole)/2], "changed": changed, "empty": nil} {
		if err := os.WriteFile(part, b, 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := storage.PrepareSnapshot(dir, master.History(), testMaster, nil); err == nil || datadir.SnapshotReady(dir) {
			t.Errorf("ReadyCopy, %s: got %v, ready: %v, want an error and false", name, err, datadir.SnapshotReady(dir))
		}
	}
	if err := os.WriteFile(part, whole[:4096], 0o600); err != nil {
		t.Fatal(err)
	}
	if err := slave.Close(); err != nil {
		t.Fatal(err)
	}
	slave = openSlave(t, dir, storage.Options{}) // with a half copy beside it
	if n := slave.Stats().Items; n != 0 {
		t.Fatalf("half a copy serves %d messages", n)
	}
	if err := slave.Close(); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(os.MkdirAll(filepath.Dir(part), 0o700), os.WriteFile(part, whole, 0o600)); err != nil {
		t.Fatal(err)
	}
	if _, err := storage.PrepareSnapshot(dir, master.History(), testMaster, nil); err != nil {
		t.Fatal(err)
	}
	slave = openSlave(t, dir, storage.Options{})
	if slave.History() != master.History() {
		t.Error("another history's number")
	}
	agree(t, master, slave)
	put(t, c, "q", "later")
	ship(t, master, slave, 1<<20)
	agree(t, master, slave)
}

// A slave whose repair had to leave records out says so until it has a copy.
func TestGapNeedsCopy(t *testing.T) {
	master, dir := open(t, t.TempDir(), storage.Options{}), t.TempDir()
	c := master.NewSession()
	defer c.Close()
	put(t, c, "q", "one")
	copyTo(t, master, dir)
	slave := openSlave(t, dir, storage.Options{})
	if slave.NeedsSnapshot() {
		t.Error("a whole slave needs a copy")
	}
	if err := errors.Join(slave.Close(), storage.MarkGap(dir)); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		slave = openSlave(t, dir, storage.Options{})
		if !slave.NeedsSnapshot() {
			t.Error("nothing is said of the gap")
		}
		if err := slave.Close(); err != nil {
			t.Fatal(err)
		}
	}
	copyTo(t, master, dir)
	if slave = openSlave(t, dir, storage.Options{}); slave.NeedsSnapshot() {
		t.Error("behind the copy it still needs one")
	}
}

// A copy that SnapshotTo wrote is a whole data folder: it starts without a log, and says so.
func TestCopyStartsWithoutLog(t *testing.T) {
	s := open(t, t.TempDir(), storage.Options{})
	putMany(t, s, "q", 500, 100)
	c := s.NewSession()
	defer c.Close()
	get(t, c, "q")
	ack(t, c, "q")
	dir := t.TempDir()
	if err := s.SnapshotTo(t.Context(), filepath.Join(dir, "tree")); err != nil {
		t.Fatal(err)
	}
	put(t, c, "q", "later")

	var log strings.Builder
	backup := open(t, dir, storage.Options{Log: slog.New(slog.NewTextHandler(&log, nil))})
	if n := strings.Count(log.String(), "snapshot without an update log"); n != 1 {
		t.Errorf("the log says it %d times:\n%s", n, log.String())
	}
	wantCounts(t, backup, "q", 499, 499, 0)
	putMany(t, backup, "q", 1, 100)
	if err := backup.Close(); err != nil {
		t.Fatal(err)
	}
	backup = open(t, dir, storage.Options{})
	wantCounts(t, backup, "q", 500, 500, 0)
}

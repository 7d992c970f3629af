package storage_test

import (
	"bytes"
	"errors"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"qserver/storage"
	"qserver/storage/datadir"
	"qserver/storage/offline"
	"qserver/storage/schema"
	"qserver/storage/tree"
)

func wantFormat(t *testing.T, s *storage.Store, format int) {
	t.Helper()
	if got := s.Format(); got != format {
		t.Fatalf("got format %d, want %d", got, format)
	}
}

func noErrors(t testing.TB, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

func TestOutdatedSlavesHoldBackTheFormat(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		s := open(t, dir, storage.Options{MaxFormat: 4})
		for _, name := range []string{"3", "4"} {
			s.NoteReader(name, 4)
			s.Retention().Retain(name, s.Position().LSN)
		}
		wantFormat5Refused(t, s, "-max-format 4, slave 3 (disconnected), slave 4 (disconnected)")
		noErrors(t, s.Close())

		time.Sleep(24 * time.Hour) // the master's downtime says nothing about its slaves
		s = open(t, dir, storage.Options{})
		s.NoteReader("3", 5)
		time.Sleep(59 * time.Minute)
		wantFormat5Refused(t, s, "slave 4 (disconnected)")
		time.Sleep(2 * time.Minute)
		noErrors(t, storage.ActivateFormat5(s), s.Close())
		wantFormat(t, open(t, dir, storage.Options{MaxFormat: 4}), 5)
	})
}

func TestPromotedSlaveWaitsForItsFormerMaster(t *testing.T) {
	dir := t.TempDir()
	noErrors(t, open(t, dir, storage.Options{}).Close())
	s := open(t, dir, storage.Options{Master: testMaster})
	s.NoteReader("1", 4) // before a switchover
	s.Retention().NoteMaster("1")
	if got := s.Reads(); got != 5 {
		t.Errorf("the slave accepts format %d, want 5", got)
	}

	s.NoteReader("1", 5)
	noErrors(t, s.Promote())
	wantFormat5Refused(t, s, "slave 1 (disconnected)")
	s.NoteReader("1", 5)
	noErrors(t, storage.ActivateFormat5(s))
}

// The tree must keep out release 1.0 once the log has a record that it lacks, even if no checkpoint follows.
func TestActivationFencesTheTree(t *testing.T) {
	dir := recorded(t, "delayed-1", t.TempDir())
	checkAsFormat2 := func() error {
		_, err := tree.Check(datadir.TreePath(dir), tree.Options{Tables: schema.Specs()[:schema.Count]}, nil, nil)
		return err
	}

	noErrors(t, checkAsFormat2(), storage.Abandon(openManual(t, dir, storage.Options{MinFreeDisk: 1})))
	if err := checkAsFormat2(); !errors.Is(err, tree.ErrNewerFormat) {
		t.Errorf("after the activation: %v, want ErrNewerFormat", err)
	}
}

// corruptTreeKey changes the last byte of each occurrence of key in the tree of dir.
func corruptTreeKey(t *testing.T, dir, key string) {
	t.Helper()
	file, err := os.ReadFile(datadir.TreePath(dir))
	noErrors(t, err)
	changed := bytes.ReplaceAll(file, []byte(key), []byte(key[:len(key)-1]+"z"))
	noErrors(t, os.WriteFile(datadir.TreePath(dir), changed, 0o600))
}

func TestRepairAndDefragKeepTheFormat(t *testing.T) {
	for _, format := range []int{4, 5} {
		dir := t.TempDir()
		s := open(t, dir, storage.Options{})
		noErrors(t, s.UpgradeFormatTo(format), s.Close())
		corruptTreeKey(t, dir, "\x01records")
		if report, err := offline.Repair(dir, false, nil, nil); err != nil || len(report.Kept) == 0 {
			t.Fatalf("repair: %+v, %v", report, err)
		}
		_, _, err := offline.Defrag(dir, nil)
		noErrors(t, err)
		wantFormat(t, open(t, dir, storage.Options{}), format)
	}
}

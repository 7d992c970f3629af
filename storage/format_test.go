package storage_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"qserver/storage"
	"qserver/storage/folder"
	"qserver/storage/offline"
	"qserver/storage/schema"
	"qserver/storage/tree"
)

func wantFormat(t *testing.T, s *storage.Store, format int, heldBy string) {
	t.Helper()
	if s.Format() != format || s.FormatHeldBy() != heldBy {
		t.Fatalf("format %d, held by %q; want %d, %q", s.Format(), s.FormatHeldBy(), format, heldBy)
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
		s := open(t, dir, storage.Options{MaxFormat: 2})
		for _, name := range []string{"3", "4"} {
			s.NoteReader(name, 2)
			s.Retention().Retain(name, s.Position().LSN)
		}
		wantFormat(t, s, 2, "-max-format 2, slave 3, slave 4")
		noErrors(t, s.Close())
		time.Sleep(24 * time.Hour) // the master's downtime says nothing about its slaves
		s = open(t, dir, storage.Options{})
		s.NoteReader("3", 4)
		time.Sleep(59 * time.Minute)
		wantFormat(t, s, 2, "slave 4")
		time.Sleep(2 * time.Minute)
		wantFormat(t, s, 4, "")
		if s.NoteReader("4", 3) {
			t.Error("an outdated slave is accepted after the activation")
		}
		noErrors(t, s.Close())
		wantFormat(t, open(t, dir, storage.Options{MaxFormat: 2}), 4, "")
	})
}

func TestNewestCommonFormatIsActivated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		s := open(t, dir, storage.Options{MaxFormat: 2})
		s.NoteReader("3", 3)
		s.Retention().Retain("3", s.Position().LSN)
		noErrors(t, s.Close())
		s = open(t, dir, storage.Options{})
		wantFormat(t, s, 3, "slave 3")
		s.NoteReader("3", 4)
		time.Sleep(2 * time.Second)
		wantFormat(t, s, 4, "")
	})
}

func TestOutdatedSlaveIsRememberedAfterASnapshot(t *testing.T) {
	dir := t.TempDir()
	s := open(t, dir, storage.Options{MaxFormat: 2})
	s.NoteReader("3", 2)
	s.Retention().Retain("3", s.Position().LSN)
	part := folder.IncomingPart(dir)
	noErrors(t, os.MkdirAll(filepath.Dir(part), 0o700), s.CopyTo(t.Context(), part), s.Close(), folder.AcceptCopy(dir))
	wantFormat(t, open(t, dir, storage.Options{Master: testMaster}), 2, "slave 3")
}

func TestPromotedSlaveWaitsForItsFormerMaster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		noErrors(t, open(t, dir, storage.Options{MaxFormat: 2}).Close())
		s := open(t, dir, storage.Options{Master: testMaster})
		s.NoteReader("1", 2) // before a switchover
		s.Retention().NoteMaster("1")
		time.Sleep(time.Minute)
		wantFormat(t, s, 2, "")
		s.NoteReader("1", 4)
		noErrors(t, s.Promote())
		time.Sleep(time.Minute)
		wantFormat(t, s, 2, "slave 1")
		s.NoteReader("1", 4)
		time.Sleep(time.Minute)
		wantFormat(t, s, 4, "")
	})
}

// The tree must keep out the previous release from the activation on, even if no checkpoint follows, and not before.
func TestActivationFencesTheTree(t *testing.T) {
	dir := t.TempDir()
	noErrors(t, open(t, dir, storage.Options{MaxFormat: 2}).Close())
	s, err := storage.OpenPassive(dir, storage.Options{MinFreeDisk: 1})
	noErrors(t, err)
	defer s.Close()
	checkAsFormat2 := func() error {
		crashed := t.TempDir()
		noErrors(t, os.CopyFS(crashed, os.DirFS(dir)))
		_, err := tree.Check(filepath.Join(crashed, "tree"), tree.Options{Tables: schema.Specs()[:schema.Count]}, nil, nil)
		return err
	}
	noErrors(t, checkAsFormat2(), s.UpgradeFormat())
	if err := checkAsFormat2(); !errors.Is(err, tree.ErrNewerFormat) {
		t.Errorf("after the activation: %v, want ErrNewerFormat", err)
	}
}

func TestRepairAndDefragKeepTheFormat(t *testing.T) {
	for _, format := range []int{2, 3, 4} {
		dir := t.TempDir()
		s := open(t, dir, storage.Options{MaxFormat: format})
		noErrors(t, s.SetSchedule(storage.Schedule{Name: "a", Queue: "q", Line: "@yearly"}), s.Close())
		path := filepath.Join(dir, "tree")
		file, err := os.ReadFile(path)
		noErrors(t, err, os.WriteFile(path, bytes.ReplaceAll(file, []byte("\x01records"), []byte("\x01recordz")), 0o600))
		if report, err := offline.Repair(dir, false, nil); err != nil || len(report.Kept) == 0 {
			t.Fatalf("repair: %+v, %v", report, err)
		}
		_, _, err = offline.Defrag(dir, nil)
		noErrors(t, err)
		if got := open(t, dir, storage.Options{MaxFormat: 2}).Format(); got != format {
			t.Errorf("format %d has become %d", format, got)
		}
	}
}

package storage_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"qserver/storage"
	"qserver/storage/datadir"
)

// wantFormat5Refused checks that the refusal names blockers, and that format 4 stays active.
func wantFormat5Refused(t *testing.T, s *storage.Store, blockers string) {
	t.Helper()
	err := storage.ActivateFormat5(s)
	if !errors.Is(err, storage.ErrOldFormat) || !strings.HasSuffix(err.Error(), "held back by "+blockers) {
		t.Fatalf("got %v, want ErrOldFormat that names %s", err, blockers)
	}
	wantFormat(t, s, 4)
}

func TestOnlyARequestActivatesFormat5(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		s := open(t, dir, storage.Options{MaxFormat: 4})
		wantFormat5Refused(t, s, "-max-format 4")
		noErrors(t, s.Close())

		s = open(t, dir, storage.Options{})
		time.Sleep(time.Minute)
		wantFormat(t, s, 4)

		before := s.Position().LSN
		var requests sync.WaitGroup
		for range 8 {
			requests.Go(func() {
				if err := storage.ActivateFormat5(s); err != nil || s.Format() != 5 {
					t.Errorf("got format %d and %v, want format 5", s.Format(), err)
				}
			})
		}
		requests.Wait()

		if records := s.Position().LSN - before; records != 1 {
			t.Errorf("the requests wrote %d records, want 1", records)
		}
		if s.NoteReader("2", 4) {
			t.Error("an outdated slave is accepted after the activation")
		}
	})
}

func TestSlavesHoldBackFormat5(t *testing.T) {
	dir := t.TempDir()
	noErrors(t, os.WriteFile(datadir.SlavesPath(dir), []byte("2\t0\t0\t4\n"), 0o600)) // as release 1.7 left it
	s := open(t, dir, storage.Options{})
	wantFormat5Refused(t, s, "slave 2 (disconnected)")

	// The slave is upgraded, and downgraded again. A refused request must not take effect in between.
	defer s.Retention().BeginSending("2")()
	s.NoteReader("2", 5)
	s.NoteReader("2", 4)
	wantFormat5Refused(t, s, "slave 2 (it or one of its slaves has an older version or -max-format)")

	s.NoteReader("2", 5)
	noErrors(t, storage.ActivateFormat5(s))
	wantFormat(t, s, 5)
}

func TestFormerMasterHoldsBackFormat5(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		noErrors(t, open(t, dir, storage.Options{}).Close())
		s := open(t, dir, storage.Options{Master: testMaster})
		if err := storage.ActivateFormat5(s); !errors.Is(err, storage.ErrReadOnly) {
			t.Errorf("on a slave: got %v, want ErrReadOnly", err)
		}

		noErrors(t, s.Promote())
		wantFormat5Refused(t, s, "the former master")
		time.Sleep(time.Hour)
		noErrors(t, storage.ActivateFormat5(s))
	})
}

func TestOutdatedSlaveIsRememberedAfterASnapshot(t *testing.T) {
	dir := t.TempDir()
	s := open(t, dir, storage.Options{})
	s.NoteReader("3", 4)
	s.Retention().Retain("3", s.Position().LSN)

	// A snapshot deletes the file of the slaves.
	part := datadir.IncomingPart(dir)
	noErrors(t, os.MkdirAll(filepath.Dir(part), 0o700), s.SnapshotTo(t.Context(), part), s.Close(), datadir.AcceptSnapshot(dir))
	if got := open(t, dir, storage.Options{Master: testMaster}).Reads(); got != 4 {
		t.Errorf("after a snapshot, it accepts format %d, want 4", got)
	}
}

package datadir_test

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"qserver/storage"
	"qserver/storage/datadir"
)

// TestDiscardInterrupted: wherever a discard is interrupted, the next start finishes it, and files of others stay.
func TestDiscardInterrupted(t *testing.T) {
	steps := []string{"ulog", "incoming", "outgoing", "slaves", "tree"}
	for done := range len(steps) + 1 {
		dir := t.TempDir()
		storeOneMessage(t, dir)
		if err := os.WriteFile(filepath.Join(dir, "mine"), nil, 0o600); err != nil {
			t.Fatal(err)
		}
		if err := os.Mkdir(filepath.Join(dir, "discarded"), 0o700); err != nil {
			t.Fatal(err)
		}
		for _, name := range steps[:done] {
			if err := os.RemoveAll(filepath.Join(dir, name)); err != nil {
				t.Fatal(err)
			}
		}
		s, err := storage.Open(dir, storage.Options{})
		if err != nil {
			t.Fatalf("after %d steps: %v", done, err)
		}
		if st := s.Stats(); st.Items != 0 || st.Queues != 0 {
			t.Errorf("after %d steps: %d messages in %d queues, want an empty folder", done, st.Items, st.Queues)
		}
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
		names, err := namesIn(dir)
		if err != nil {
			t.Fatal(err)
		}
		if !slices.Contains(names, "mine") || slices.Contains(names, "discarded") {
			t.Errorf("after %d steps: %q; want %q and no %q", done, names, "mine", "discarded")
		}
	}
}

// TestUnreadableMarker checks that a start deletes nothing if it cannot tell whether a discard or a snapshot is
// pending. A link to itself stands in for an I/O error.
func TestUnreadableMarker(t *testing.T) {
	for _, marker := range []string{"discarded", "incoming"} {
		t.Run(marker, func(t *testing.T) {
			dir := t.TempDir()
			storeOneMessage(t, dir)
			link := filepath.Join(dir, marker)
			if err := os.Symlink(marker, link); err != nil {
				t.Fatal(err)
			}

			store, err := storage.Open(dir, storage.Options{})
			if err == nil {
				store.Close()
			}
			if !errors.Is(err, syscall.ELOOP) {
				t.Errorf("Open: got the error %v, want %v", err, syscall.ELOOP)
			}

			if err := os.RemoveAll(link); err != nil {
				t.Fatal(err)
			}
			store, err = storage.Open(dir, storage.Options{})
			if err != nil {
				t.Fatal(err)
			}
			defer store.Close()
			if items := store.Stats().Items; items != 1 {
				t.Errorf("once the error is gone: got %d messages, want 1", items)
			}
		})
	}
}

func TestUnreadableRestoreMarker(t *testing.T) {
	dir := filepath.Join(t.TempDir(), strings.Repeat("x", 300))
	if err := datadir.RefuseUnfinishedRestore(dir); !errors.Is(err, syscall.ENAMETOOLONG) {
		t.Errorf("with an overlong name: got %v, want %v", err, syscall.ENAMETOOLONG)
	}
}

// storeOneMessage creates a store with one message in dir, and closes it.
func storeOneMessage(t *testing.T, dir string) {
	t.Helper()
	s, err := storage.Open(dir, storage.Options{})
	if err != nil {
		t.Fatal(err)
	}

	c := s.NewSession()
	if _, err := c.Enqueue([]byte("jobs"), storage.PutRequest{Body: []byte("x")}); err != nil {
		t.Fatal(err)
	}
	if err := c.Commit(); err != nil {
		t.Fatal(err)
	}

	c.Close()
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
}

func namesIn(dir string) (names []string, err error) {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		names = append(names, e.Name())
	}
	return names, err
}

func TestAcquireForRejoin(t *testing.T) {
	for files, want := range map[string]bool{"lock own-records-5-9": true, "own-records-5-9": false, "lock": false} {
		dir := t.TempDir()
		for name := range strings.FieldsSeq(files) {
			if err := os.WriteFile(filepath.Join(dir, name), nil, 0o600); err != nil {
				t.Fatal(err)
			}
		}

		lock, err := datadir.AcquireForRejoin(dir)
		if err == nil {
			lock.Close()
		}
		if accepted := err == nil; accepted != want {
			t.Errorf("a directory with %q: got %v, want it accepted: %v", files, err, want)
		}
	}
}

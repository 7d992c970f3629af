package offline

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"qserver/storage"
	"qserver/storage/datadir"
)

// TestKeepCorruptReportsFailedLookup checks that the search for a free name ends if no name can be looked up.
func TestKeepCorruptReportsFailedLookup(t *testing.T) {
	path := filepath.Join(t.TempDir(), strings.Repeat("x", 300))
	if _, err := keepCorrupt(path); !errors.Is(err, syscall.ENAMETOOLONG) {
		t.Errorf("keepCorrupt of an overlong name: got %v, want %v", err, syscall.ENAMETOOLONG)
	}
}

// storeWithUnreadable returns an intact data directory in which the lookup of name fails with ELOOP.
func storeWithUnreadable(t *testing.T, name string) string {
	t.Helper()
	dir := t.TempDir()
	store, err := storage.Open(dir, storage.Options{})
	if err != nil {
		t.Fatal(err)
	}
	if err := store.Close(); err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink(name, filepath.Join(dir, name)); err != nil {
		t.Fatal(err)
	}
	return dir
}

// TestCheckNeedsToKnowOfASnapshot checks that Check gives no verdict on a tree that a snapshot may be about to replace.
func TestCheckNeedsToKnowOfASnapshot(t *testing.T) {
	dir := storeWithUnreadable(t, "incoming")
	if _, err := Check(dir, func(string, int64, int64) {}); !errors.Is(err, syscall.ELOOP) {
		t.Errorf("Check with an unreadable snapshot: got %v, want %v", err, syscall.ELOOP)
	}
}

// TestRepairNeedsToKnowTheRole checks that Repair does not take a cluster node for a standalone server after an error.
func TestRepairNeedsToKnowTheRole(t *testing.T) {
	dir := storeWithUnreadable(t, datadir.ClusterName)
	if _, err := Repair(dir, false, func(string, int64, int64) {}, nil); !errors.Is(err, syscall.ELOOP) {
		t.Errorf("Repair with an unreadable cluster directory: got %v, want %v", err, syscall.ELOOP)
	}
}

package datadir_test

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"qserver/e2e/support/testdisk"
	"qserver/storage/datadir"
	"qserver/storage/ulog"
)

func TestMarkNeedsNoFreeBlock(t *testing.T) {
	const size = 1 << 20
	dir, _ := testdisk.Small(t, size)
	if err := os.WriteFile(filepath.Join(dir, "filler"), make([]byte, 2*size), 0o600); !errors.Is(err, syscall.ENOSPC) {
		t.Fatalf("filling the disk: got %v, want %v", err, syscall.ENOSPC)
	}

	if err := errors.Join(datadir.MarkUnsynced(dir, ulog.OS{}), datadir.UnmarkIfCacheSurvived(dir, ulog.OS{})); err != nil {
		t.Fatal(err)
	}
	if marked, err := datadir.IsMarkedIncomplete(dir, ulog.OS{}); !marked || err != nil {
		t.Errorf("got %v, %v, want the mark to stay", marked, err)
	}
}

package datadir

import (
	"errors"
	"os"
	"syscall"
	"testing"

	"qserver/storage/ulog"
)

// syncSpy is a file system that reports directory fsyncs to a function.
type syncSpy struct {
	ulog.OS
	synced func(dir string) error
}

func (s syncSpy) SyncDir(dir string) error { return s.synced(dir) }

// A role file that reappeared after a power failure would make a slave a second master.
func TestRemoveRoleSyncsDirectory(t *testing.T) {
	data := t.TempDir()
	if err := os.WriteFile(RolePath(data), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	err := removeRole(data, syncSpy{synced: func(dir string) error {
		if _, err := os.Stat(RolePath(data)); dir != data || err == nil {
			t.Errorf("fsync of %s (role file: %v), want one of %s after the removal", dir, err, data)
		}
		return syscall.EIO
	}})
	if !errors.Is(err, syscall.EIO) {
		t.Errorf("got %v, want the fsync's error", err)
	}
	if err := RemoveRole(data); err != nil {
		t.Errorf("without a role file: %v", err)
	}
}

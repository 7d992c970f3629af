package main

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testdisk"
	"qserver/storage/datadir"
)

// A power cut can empty the lock file, so the next start has no block to write its process ID to.
func TestStartOnFullDiskAfterPowerCut(t *testing.T) {
	t.Parallel()
	disk, resize := testdisk.Small(t, 256<<20)
	s := harness.NewNode(t, filepath.Join(disk, "data"), harness.AnyPort)
	s.Start()
	s.MustRun(t, "put", "mail", "hello")
	s.Kill()

	if err := os.Truncate(datadir.LockPath(s.Dir), 0); err != nil {
		t.Fatal(err)
	}
	free, total, err := datadir.Space(disk)
	if err != nil {
		t.Fatal(err)
	}
	resize(total - free)

	s.Start()
	defer s.Kill()
	s.Connect(t).WantTaken("mail", "hello")

	const want = "is open in another process;"
	if _, err := datadir.Acquire(s.Dir); !strings.Contains(harness.ErrText(err), want) {
		t.Errorf("a second lock: got %v, want %q", err, want)
	}
}

func TestStartWithPIDFileOnFullDisk(t *testing.T) {
	t.Parallel()
	disk, _ := testdisk.Small(t, 1) // one page
	if err := os.WriteFile(filepath.Join(disk, "filler"), []byte("x"), 0o600); err != nil {
		t.Fatal(err)
	}

	pidFile := filepath.Join(disk, "pid")
	harness.StartNode(t, "-pid", pidFile)
	if _, err := os.Stat(pidFile); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("got %v, want no empty file", err)
	}
}

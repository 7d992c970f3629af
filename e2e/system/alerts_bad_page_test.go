//go:build e2e

package system

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"syscall"

	"qserver/e2e/support/testdisk"
	"qserver/storage/datadir"
)

// restartWithBadPage makes the page of the tree that contains text unreadable. It moves the tree to a full tmpfs, and
// leaves that page as a hole. Mapping a hole needs space there, so the kernel raises the signal of a bad sector.
func (d *drill) restartWithBadPage(text string) (heal func()) {
	d.Stop()
	path := datadir.TreePath(d.Dir)
	data, err := os.ReadFile(path)
	noError(d.t, err)
	from := bytes.Index(data, []byte(text)) &^ (os.Getpagesize() - 1)
	to := from + os.Getpagesize()

	disk, _ := testdisk.Small(d.t, int64(2*len(data)))
	moved, filler := filepath.Join(disk, "tree"), filepath.Join(disk, "filler")
	copyPart := func(from, to int) {
		file, err := os.OpenFile(moved, os.O_WRONLY|os.O_CREATE, 0o600)
		noError(d.t, err)
		_, err = file.WriteAt(data[from:to], int64(from))
		noError(d.t, errors.Join(err, file.Close()))
	}
	copyPart(0, from)
	copyPart(to, len(data))
	if err := os.WriteFile(filler, make([]byte, 2*len(data)), 0o600); !errors.Is(err, syscall.ENOSPC) {
		d.t.Fatalf("filling the disk returned %v, want ENOSPC", err)
	}

	testdisk.Bind(d.t, moved, path)
	d.Start()

	return func() {
		d.Suspend() // or it could read the hole as zeros
		defer d.Resume()
		noError(d.t, os.Remove(filler))
		copyPart(from, to)
	}
}

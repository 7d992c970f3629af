//go:build !portable

package tree

import (
	"os"

	"golang.org/x/sys/unix"
)

// writeBack sends the file's changed pages to the disk, and waits for them. That does not make them durable. Tests
// replace it.
var writeBack = func(file *os.File) error {
	const flags = unix.SYNC_FILE_RANGE_WRITE | unix.SYNC_FILE_RANGE_WAIT_AFTER
	if err := unix.SyncFileRange(int(file.Fd()), 0, 0, flags); err != nil {
		return &os.PathError{Op: "sync_file_range", Path: file.Name(), Err: err}
	}
	return nil
}

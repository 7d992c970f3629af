//go:build !portable

package jobcommand

import (
	"os"

	"golang.org/x/sys/unix"
)

// createMemoryFile returns an empty file that needs no writable file system.
func createMemoryFile() (*os.File, error) {
	const name = "qserver-job"
	fd, err := unix.MemfdCreate(name, unix.MFD_CLOEXEC)
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), name), nil
}

//go:build !portable

package jobcommand

import (
	"os"

	"golang.org/x/sys/unix"
)

// growPipe tries to make a pipe hold size bytes. By default, Linux allows up to 1 MiB.
func growPipe(pipe uintptr, size int) {
	const defaultSize = 64 << 10
	if size > defaultSize {
		unix.FcntlInt(pipe, unix.F_SETPIPE_SZ, size)
	}
}

// createMemoryFile returns an empty file that needs no writable file system.
func createMemoryFile() (*os.File, error) {
	const name = "qserver-job"
	fd, err := unix.MemfdCreate(name, unix.MFD_CLOEXEC)
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), name), nil
}

//go:build !portable

package ulog

import (
	"errors"
	"os"
	"syscall"

	"qserver/internal/fsync"
)

// Allocate reserves disk blocks for the file's first size bytes. It uses fallocate, or writes zeros where that is not
// supported.
func (f osFile) Allocate(size int64) error {
	err := f.control("fallocate", func(fd int) error { return syscall.Fallocate(fd, 0, 0, size) })
	if errors.Is(err, syscall.EOPNOTSUPP) || errors.Is(err, syscall.ENOSYS) {
		return f.extend(size)
	}
	return err
}

// Sync calls fdatasync, which persists the file's data and length but not its timestamps.
func (f osFile) Sync() error {
	if fsync.Disabled() {
		return nil
	}
	return f.control("fdatasync", syscall.Fdatasync)
}

// control calls fn with the file descriptor, and retries on EINTR. op names the system call in errors.
func (f osFile) control(op string, fn func(fd int) error) error {
	rawConn, err := f.SyscallConn()
	if err != nil {
		return err
	}

	var callErr error
	err = rawConn.Control(func(fd uintptr) {
		callErr = fn(int(fd))
		for callErr == syscall.EINTR {
			callErr = fn(int(fd))
		}
	})
	if err != nil {
		return err
	}

	if callErr != nil {
		return &os.PathError{Op: op, Path: f.Name(), Err: callErr}
	}
	return nil
}

package cli

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"syscall"

	"qserver/storage"
	"qserver/storage/folder"
)

// Exit codes, after BSD's sysexits. docs/troubleshooting.md has a row for each.
const (
	ExitNotDone     = 1  // a server has refused what the command asked for
	ExitUsage       = 64 // a flag, an argument or an environment variable is wrong
	ExitData        = 65 // the data folder is damaged, or a newer version's
	ExitNoInput     = 66 // the folder or server that a subcommand was given is not there
	ExitUnavailable = 69 // an address is in use or can't be listened on; a server does not answer
	ExitSoftware    = 70 // an error that none of the others covers
	ExitCreate      = 73 // the data folder, the log or the pid file can't be made
	ExitIO          = 74 // a write or a sync failed
	ExitInUse       = 75 // another process has the data folder
	ExitRefused     = 77 // would listen beyond loopback without authentication
	ExitConfig      = 78 // the auth file, a certificate or its key can't be read, or does not hold
)

// codeError is an error with the exit code that the process ends with.
type codeError struct {
	code int
	err  error
}

func (e *codeError) Error() string { return e.err.Error() }
func (e *codeError) Unwrap() error { return e.err }

// WithCode gives err an exit code, unless a wrapped error already has one.
func WithCode(code int, err error) error {
	if _, ok := errors.AsType[*codeError](err); ok || err == nil {
		return err
	}
	return &codeError{code, err}
}

// UsageError is a mistake on the command line or in the environment.
func UsageError(format string, args ...any) error {
	return &codeError{ExitUsage, fmt.Errorf(format, args...)}
}

// ExitCode returns the exit code for err; 0 for nil.
func ExitCode(err error) int {
	if err == nil {
		return 0
	}
	if e, ok := errors.AsType[*codeError](err); ok {
		return e.code
	}
	switch {
	case errors.Is(err, storage.ErrInUse):
		return ExitInUse
	case errors.Is(err, storage.ErrDamaged), errors.Is(err, storage.ErrNewerFormat), errors.Is(err, folder.ErrUnfinishedRestore):
		return ExitData
	case isListenError(err):
		return ExitUnavailable
	case errors.Is(err, fs.ErrPermission), errors.Is(err, syscall.ENOTDIR), errors.Is(err, syscall.EROFS):
		return ExitCreate
	}
	if _, ok := errors.AsType[*fs.PathError](err); ok {
		return ExitIO
	}
	if _, ok := errors.AsType[*os.SyscallError](err); ok {
		return ExitIO
	}
	if _, ok := errors.AsType[syscall.Errno](err); ok {
		return ExitIO
	}
	return ExitSoftware
}

func isListenError(err error) bool {
	if _, ok := errors.AsType[*net.OpError](err); ok {
		return true
	}
	_, ok := errors.AsType[*net.DNSError](err)
	return ok
}

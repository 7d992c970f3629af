package cli

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"slices"
	"syscall"

	"qserver/storage"
	"qserver/storage/datadir"
)

// The exit codes follow BSD's sysexits. docs/troubleshooting.md has a row for each.
const (
	ExitNotDone     = 1  // the command did not succeed, as when the server refuses a request
	ExitUsage       = 64 // a flag, an argument or an environment variable is wrong
	ExitData        = 65 // the data is corrupt or invalid, or was written by a newer version
	ExitNoInput     = 66 // an input of a subcommand, such as a directory or file, does not exist
	ExitUnavailable = 69 // an address cannot be listened on, or a server does not respond
	ExitSoftware    = 70 // an error that none of the others covers
	ExitCreate      = 73 // a file or directory, such as the log or the data directory, cannot be created
	ExitIO          = 74 // the disk has failed to read, write or sync, or it hangs
	ExitInUse       = 75 // another process has locked the data directory
	ExitRefused     = 77 // the server would listen beyond loopback without authentication
	ExitConfig      = 78 // the configuration file, auth file, certificate or key is unreadable or invalid
)

// codeError attaches the process's exit code to an error.
type codeError struct {
	code int
	err  error
}

func (e *codeError) Error() string { return e.err.Error() }
func (e *codeError) Unwrap() error { return e.err }

// WithCode attaches an exit code to err, unless it already has one. It returns nil if err is nil.
func WithCode(code int, err error) error {
	if err == nil {
		return nil
	}
	if _, hasCode := errors.AsType[*codeError](err); hasCode {
		return err
	}

	return &codeError{code: code, err: err}
}

// UsageError formats an error about the command line or the environment. Its exit code is ExitUsage.
func UsageError(format string, args ...any) error {
	return &codeError{code: ExitUsage, err: fmt.Errorf(format, args...)}
}

// ExitCode returns the exit code attached to err, or else derives one from the kind of error. It returns 0 for nil.
func ExitCode(err error) int {
	if err == nil {
		return 0
	}
	if coded, ok := errors.AsType[*codeError](err); ok {
		// These codes blame a file, which an I/O error says nothing about. Two of them would also prevent a restart.
		blamesFile := slices.Contains([]int{ExitUsage, ExitNoInput, ExitCreate, ExitConfig}, coded.code)
		if blamesFile && errors.Is(err, syscall.EIO) {
			return ExitIO
		}
		return coded.code
	}

	switch {
	case errors.Is(err, storage.ErrInUse):
		return ExitInUse
	case errors.Is(err, storage.ErrCorrupt),
		errors.Is(err, storage.ErrNewerFormat),
		errors.Is(err, datadir.ErrUnfinishedRestore):
		return ExitData
	case isNetworkError(err):
		return ExitUnavailable
	case errors.Is(err, fs.ErrPermission), errors.Is(err, syscall.ENOTDIR), errors.Is(err, syscall.EROFS):
		return ExitCreate
	case isSystemCallError(err):
		return ExitIO
	}
	return ExitSoftware
}

// isSystemCallError reports whether err comes from a file operation or another system call.
func isSystemCallError(err error) bool {
	_, isPathError := errors.AsType[*fs.PathError](err)
	_, isSyscallError := errors.AsType[*os.SyscallError](err)
	_, isErrno := errors.AsType[syscall.Errno](err)
	return isPathError || isSyscallError || isErrno
}

// isNetworkError reports whether err comes from any network operation or DNS lookup.
func isNetworkError(err error) bool {
	_, isOpError := errors.AsType[*net.OpError](err)
	_, isDNSError := errors.AsType[*net.DNSError](err)
	return isOpError || isDNSError
}

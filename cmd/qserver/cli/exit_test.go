package cli

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"syscall"
	"testing"

	"qserver/storage"
)

func TestExitCode(t *testing.T) {
	for _, tt := range []struct {
		name string
		err  error
		want int
	}{
		{"none", nil, 0},
		{"usage", UsageError("x"), ExitUsage},
		{"wrapped usage", fmt.Errorf("step: %w", UsageError("x")), ExitUsage},
		{"first code stays", WithCode(ExitIO, fmt.Errorf("step: %w", UsageError("x"))), ExitUsage},
		{"in use", fmt.Errorf("open d: %w", storage.ErrInUse), ExitInUse},
		{"damaged", fmt.Errorf("open d: %w", storage.ErrCorrupt), ExitData},
		{"newer", fmt.Errorf("open d: %w", storage.ErrNewerFormat), ExitData},
		{"network", &net.OpError{Op: "listen", Err: syscall.EADDRNOTAVAIL}, ExitUnavailable},
		{"no such host", fmt.Errorf("x: %w", &net.DNSError{Err: "no such host"}), ExitUnavailable},
		{"permission", &fs.PathError{Op: "mkdir", Path: "d", Err: syscall.EACCES}, ExitCreate},
		{"read-only file system", &fs.PathError{Op: "mkdir", Path: "d", Err: syscall.EROFS}, ExitCreate},
		{"disk full", &fs.PathError{Op: "write", Path: "d", Err: syscall.ENOSPC}, ExitIO},
		{"sync", os.NewSyscallError("fdatasync", syscall.EIO), ExitIO},
		{"bare error number", fmt.Errorf("write: %w", syscall.EIO), ExitIO},
		{"I/O error in a configuration file", WithCode(ExitConfig, fmt.Errorf("read: %w", syscall.EIO)), ExitIO},
		{"I/O error in a secret", UsageError("-repl-secret-file: %w", syscall.EIO), ExitIO},
		{"I/O error in an input", WithCode(ExitNoInput, fmt.Errorf("open: %w", syscall.EIO)), ExitIO},
		{"I/O error in a new file", WithCode(ExitCreate, fmt.Errorf("open: %w", syscall.EIO)), ExitIO},
		{"joined", errors.Join(errors.New("x"), storage.ErrInUse), ExitInUse},
		{"unknown", errors.New("x"), ExitSoftware},
	} {
		if got := ExitCode(tt.err); got != tt.want {
			t.Errorf("%s: exit code %d, want %d", tt.name, got, tt.want)
		}
	}
	if WithCode(ExitIO, nil) != nil {
		t.Error("withCode makes an error of none")
	}
}

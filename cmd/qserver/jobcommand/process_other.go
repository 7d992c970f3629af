//go:build !linux || portable

package jobcommand

import (
	"os"
	"syscall"
)

// killWithParent does nothing, because macOS has no parent-death signal. The guard alone kills the commands.
func killWithParent(*syscall.SysProcAttr) {}

// ownExecutable returns the path with which to start the guard.
func ownExecutable() (string, error) { return os.Executable() }

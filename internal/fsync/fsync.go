// Package fsync lets a test server, whose data ends with its process, skip the fsyncs of its data directory.
package fsync

import (
	"os"
	"sync/atomic"
)

var disabled atomic.Bool

// Disable turns fsyncs off for the rest of the process. A power cut may then corrupt any data that it has written.
func Disable() { disabled.Store(true) }

// Disabled reports whether Disable has been called.
func Disabled() bool { return disabled.Load() }

// File fsyncs a file or a directory, unless Disable has been called.
func File(file *os.File) error {
	if Disabled() {
		return nil
	}
	return file.Sync()
}

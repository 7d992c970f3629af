//go:build !linux || portable

package jobcommand

import (
	"errors"
	"os"
)

// growPipe does nothing, because macOS sizes its pipes itself.
func growPipe(uintptr, int) {}

// createMemoryFile fails, because macOS has no such files.
func createMemoryFile() (*os.File, error) { return nil, errors.ErrUnsupported }

//go:build !linux || portable

package jobcommand

import (
	"errors"
	"os"
)

// createMemoryFile fails, because macOS has no such files.
func createMemoryFile() (*os.File, error) { return nil, errors.ErrUnsupported }

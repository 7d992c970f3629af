//go:build !linux || portable

package tree

import (
	"errors"
	"os"
)

// writeBack needs Linux. Tests replace it.
var writeBack = func(*os.File) error { return errors.ErrUnsupported }

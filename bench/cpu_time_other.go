//go:build !linux || portable

package main

import (
	"errors"
	"fmt"
	"time"
)

// cpu always fails in this build, which cannot read the CPU time of another process.
func (p *process) cpu() (time.Duration, error) {
	return 0, fmt.Errorf("CPU time: %w", errors.ErrUnsupported)
}

package harness

import (
	"fmt"
	"testing"
)

// recorder is a test that collects its errors.
type recorder struct {
	testing.TB
	errors string
}

func (r *recorder) Errorf(format string, args ...any) { r.errors += fmt.Sprintf(format, args...) }

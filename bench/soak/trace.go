package soak

import (
	"errors"
	"fmt"
	"strings"
	"time"
)

// errWrong marks a result that no restart excuses.
var errWrong = errors.New("wrong result")

// A trace lists the events that led to a result.
type trace []string

func (t *trace) tracef(format string, args ...any) {
	*t = append(*t, time.Now().Format("\n\t15:04:05.000 ")+fmt.Sprintf(format, args...))
}

func (t *trace) wrongResult(format string, args ...any) error {
	return fmt.Errorf("%w: %s%s", errWrong, fmt.Sprintf(format, args...), strings.Join(*t, ""))
}

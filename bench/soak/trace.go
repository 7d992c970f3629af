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

// tracef adds an event to the trace, as an indented line that begins with the time.
func (t *trace) tracef(format string, args ...any) {
	prefix := time.Now().Format("\n\t15:04:05.000 ")
	event := fmt.Sprintf(format, args...)
	*t = append(*t, prefix+event)
}

// wrongResult returns an error that wraps errWrong, describes the problem and lists the events that led to it.
func (t *trace) wrongResult(format string, args ...any) error {
	problem := fmt.Sprintf(format, args...)
	events := strings.Join(*t, "")
	return fmt.Errorf("%w: %s%s", errWrong, problem, events)
}

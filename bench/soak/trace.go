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
	prefix := time.Now().Format("\n\t15:04:05.000 ")
	event := fmt.Sprintf(format, args...)
	*t = append(*t, prefix+event)
}

func (t *trace) wrongResult(format string, args ...any) error {
	problem := fmt.Sprintf(format, args...)
	events := strings.Join(*t, "")
	return fmt.Errorf("%w: %s%s", errWrong, problem, events)
}

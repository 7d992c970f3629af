package cluster

import (
	"errors"

	"qserver/storage"
)

// The values of Info.ProblemCode. They are sent to other nodes, so they never change.
const (
	problemOpening  = "opening" // the store is being opened
	problemDiskFull = "disk_full"
	problemStopping = "stopping"
	problemOther    = "other" // no node acts on its kind
)

// setProblem reports err as a sentence for people and as a code for other nodes.
func (i *Info) setProblem(err error) {
	i.Problem = err.Error()

	switch {
	case errors.Is(err, errNoStore):
		i.ProblemCode = problemOpening
	case errors.Is(err, storage.ErrDiskFull):
		i.ProblemCode = problemDiskFull
	case errors.Is(err, errShuttingDown):
		i.ProblemCode = problemStopping
	default:
		i.ProblemCode = problemOther
	}
}

// remoteError is another node's error: its sentence, and the kind that its HTTP status stands for.
type remoteError struct {
	text string
	kind error  // may be nil
	code string // as in apitypes.Error
}

func (e remoteError) Error() string { return e.text }
func (e remoteError) Unwrap() error { return e.kind }

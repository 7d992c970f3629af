package cluster

import (
	"cmp"
	"errors"

	"qserver/storage"
)

// The values of Info.ProblemCode. They are sent to other releases, so they never change.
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

// problem returns the code of the node's problem, or "" if it has none. Releases up to 1.3.0 send only a sentence,
// and those before 1.8 send problemOther for problemStopping.
func (i *Info) problem() string {
	if i.Problem == "it is shutting down" && cmp.Or(i.ProblemCode, problemOther) == problemOther {
		return problemStopping
	}
	if i.ProblemCode != "" || i.Problem == "" {
		return i.ProblemCode
	}

	switch i.Problem {
	case "its store is being opened", "its store is still opening":
		return problemOpening
	case "disk full":
		return problemDiskFull
	}
	return problemOther
}

// remoteError is another node's error: its sentence, and the kind that its HTTP status stands for.
type remoteError struct {
	text string
	kind error  // may be nil
	code string // as in apitypes.Error; older releases send none
}

func (e remoteError) Error() string { return e.text }
func (e remoteError) Unwrap() error { return e.kind }

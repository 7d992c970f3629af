package tree

import (
	"errors"
	"fmt"
)

var (
	// ErrStop is returned by a Scan callback to end the scan; Scan then returns nil.
	ErrStop = errors.New("stop")
	// ErrClosed is returned for reads and writes on a closed tree, or through a transaction that has ended.
	ErrClosed = errors.New("tree closed")
	// ErrInUse is wrapped by the error for a file that another process has open.
	ErrInUse = errors.New("file in use")
	// ErrNewerFormat is wrapped by the error for a file that a newer qserver wrote.
	ErrNewerFormat = errors.New("written by a newer qserver")
	// ErrRowsLost is wrapped by the problems that Check reports for packed rows that earlier corruption destroyed. The
	// file itself is sound again, and can be used and copied.
	ErrRowsLost = errors.New("rows were lost to earlier corruption")

	errTooLarge = errors.New("too large for a 32-bit build of qserver; use a 64-bit build")
)

// CorruptError reports that part of the file fails verification.
type CorruptError struct {
	File   string
	Offset int64 // of the page in the file, in bytes; -1: unknown
	What   string
	Key    []byte // of the row, if only one is affected; empty but not nil for packed rows whose keys are lost
	Err    error  // may be nil
}

// Error describes the file, the offset and the problem.
func (e *CorruptError) Error() string {
	text := e.File
	if e.Offset >= 0 {
		text = fmt.Sprintf("%s at offset %d", text, e.Offset)
	}

	text += ": damaged: " + e.What
	if e.Err != nil {
		text += ": " + e.Err.Error()
	}
	return text
}

// Unwrap returns the cause, which may be nil.
func (e *CorruptError) Unwrap() error { return e.Err }

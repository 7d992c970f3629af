package tree

import (
	"errors"
	"fmt"
	"os"
	"runtime/debug"
	"syscall"
	"unsafe"
)

// readError reports that the disk has failed to read part of the mapped file. It says nothing about the file's content,
// and the next read may succeed.
type readError struct {
	file   string
	offset int64 // of the system page that could not be read; -1: unknown
}

func (e *readError) Error() string {
	if e.offset < 0 {
		return fmt.Sprintf("read %s: %v", e.file, e.Unwrap())
	}
	return fmt.Sprintf("read %s at offset %d: %v", e.file, e.offset, e.Unwrap())
}

// Unwrap returns EIO, because a memory fault does not carry the disk's own error.
func (e *readError) Unwrap() error { return syscall.EIO }

// memoryFault is the value of a panic that an access to unreadable memory raises.
type memoryFault interface{ Addr() uintptr }

// catchFaults runs fn and turns a memory fault in src's mapping into an error. All other panics propagate.
//
// Nothing inside fn recovers from such a fault. Much of this package continues past corruption, and would otherwise
// take a failed read for a row that is absent or lost.
func catchFaults(file string, src *source, fn func() error) error {
	offset, err := runUntilFault(src, fn)
	if offset < 0 {
		return err
	}
	return faultToError(file, offset)
}

// runUntilFault runs fn and returns -1 and its error, or else the offset of the system page in src's mapping at which a
// memory fault has ended it. All other panics propagate.
func runUntilFault(src *source, fn func() error) (offset int64, err error) {
	previousSetting := debug.SetPanicOnFault(true)
	defer debug.SetPanicOnFault(previousSetting)

	defer func() {
		recovered := recover()
		if recovered == nil {
			return
		}

		fault, isFault := recovered.(memoryFault)
		if !isFault {
			panic(recovered)
		}

		if src.data == nil { // fn is in sourceOf, where bbolt touches the first page
			offset = 0
			return
		}

		// The difference wraps around for an address below the mapping.
		distance := fault.Addr() - uintptr(unsafe.Pointer(unsafe.SliceData(src.data)))
		if distance >= uintptr(len(src.data)) {
			panic(recovered)
		}
		offset = int64(distance) &^ int64(os.Getpagesize()-1)
	}()

	return -1, fn()
}

// faultToError explains a memory fault at offset, or -1 if that is unknown, in the mapping of the file at path. The
// kernel raises the same signal for a failed read and for a page beyond the end of the file, so only a file that proves
// to be too short is corrupt.
func faultToError(path string, offset int64) error {
	failedRead := &readError{file: path, offset: offset}

	file, err := os.Open(path)
	if err != nil {
		return failedRead
	}
	defer func() { _ = file.Close() }()

	before, beforeErr := file.Stat()
	img, err := openImage(file, path) // compares the file's size with its meta page
	if err == nil {
		_ = img.close()
	}

	// If a commit has grown the file meanwhile, the meta page may be newer than the size that it was compared with.
	after, afterErr := file.Stat()
	isSteady := beforeErr == nil && afterErr == nil && before.Size() == after.Size()
	if corruption, ok := errors.AsType[*CorruptError](err); ok && isSteady {
		return corruption
	}
	return failedRead
}

// catchPanic runs fn and turns any panic into an error: see panicToError. fn must not run code that could panic for
// other reasons than the file.
func catchPanic(file, step string, fn func() error) (err error) {
	previousSetting := debug.SetPanicOnFault(true)
	defer debug.SetPanicOnFault(previousSetting)
	defer func() {
		if recovered := recover(); recovered != nil {
			err = panicToError(file, step, recovered)
		}
	}()

	return fn()
}

// panicToError turns what was recovered from a panic into an error. A memory fault is usually a failed read. bbolt
// trusts what it reads, so any other panic indicates a corrupt file, and becomes a *CorruptError that names step.
func panicToError(file, step string, recovered any) error {
	if _, isFault := recovered.(memoryFault); isFault {
		const unknownOffset = -1
		return faultToError(file, unknownOffset)
	}

	cause, ok := recovered.(error)
	if !ok {
		cause = fmt.Errorf("%v", recovered)
	}
	return &CorruptError{File: file, Offset: -1, What: step, Err: cause}
}

// isPanic reports whether err, which catchPanic has returned for a call of bbolt, stands for a panic. bbolt may then
// still hold its locks.
func isPanic(err error) bool {
	_, corrupt := errors.AsType[*CorruptError](err)
	_, unreadable := errors.AsType[*readError](err)
	return corrupt || unreadable
}

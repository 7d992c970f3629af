package storage

import (
	"errors"
	"fmt"
	"syscall"
	"time"

	"qserver/storage/datadir"
	"qserver/storage/tree"
)

// This file decides what an I/O error does to a running store: see "I/O errors" in doc.go. A failed store accepts
// nothing more, and the server exits. The next start then repeats whatever work the error has interrupted.

// ioAttempts is how many times in a row a checkpoint, the read of a queue or the extension of the log may meet an I/O
// error. The last of them fails the store, or stops the queue.
const ioAttempts = 3

// isSystemError reports whether err comes from the operating system, and so says nothing about the stored data.
func isSystemError(err error) bool {
	_, hasErrno := errors.AsType[syscall.Errno](err)
	return hasErrno && !errors.Is(datadir.Classify(err), ErrCorrupt)
}

// IsIOError reports whether err is a failure of the disk. It is false for the system errors that a store should
// outlast, because workers can continue meanwhile, and the next start might fail.
func IsIOError(err error) bool {
	errno, _ := errors.AsType[syscall.Errno](err)
	switch errno {
	case syscall.ENOSPC, syscall.EDQUOT, syscall.EFBIG:
		return false // the disk is full
	case syscall.EMFILE, syscall.ENFILE, syscall.ENOMEM, syscall.EAGAIN, syscall.EINTR:
		return false // the system is busy
	case syscall.ENOENT, syscall.ENOTDIR, syscall.EACCES, syscall.EPERM:
		return false // someone has changed the directory, and the open files may be the only copy: see ErrFilesRemoved
	}
	return isSystemError(err)
}

// diskError marks a cause of the store's failure other than a write or sync of the log.
type diskError struct{ error }

func (e diskError) Unwrap() error { return e.error }

// diskRefusal is ErrFailed, with a text that does not blame the log.
type diskRefusal struct{}

func (diskRefusal) Error() string { return "refused: the disk has failed, restart the server" }
func (diskRefusal) Unwrap() error { return ErrFailed }

// refusalAfter returns the error for a request to a store that has failed because of cause. It wraps ErrFailed.
func refusalAfter(cause error) error {
	if _, otherFailure := errors.AsType[diskError](cause); otherFailure {
		return fmt.Errorf("%w: %w", diskRefusal{}, cause)
	}
	return fmt.Errorf("%w: %w", ErrFailed, cause)
}

// fail makes the store refuse all further requests because of err, and returns the error for the current one. The index
// must not be locked.
func (cm *committer) fail(err error) error {
	cause := diskError{err}

	cm.lockIndex()
	cm.failLocked(cause)
	cm.unlockIndex()

	return refusalAfter(cause)
}

// repairAdvice ends the log messages about failed reads.
const repairAdvice = "if this lasts, switch to a replica, or stop the server and run qserver repair"

// failedRead is a failed read that has stopped neither the store nor a queue.
type failedRead struct {
	text string
	at   time.Time
}

// textIfRecent returns the error's text, or "" if no read has failed for five minutes.
func (r *failedRead) textIfRecent() string {
	if time.Since(r.at) > 5*time.Minute {
		return ""
	}
	return r.text
}

// outlastsRead reports whether err is a system error that the store reports instead of failing. Only a cluster replaces
// a server that exits. Any other server would restart, and meet the same error again.
func (cm *committer) outlastsRead(err error) bool {
	return cm.opts.Consensus == nil && isSystemError(err)
}

// noteFailedRead handles a failed read of the tree or the log, and returns the error for the caller. The store may
// continue, so the caller must pass the error on, or repeat the read later. The index must not be locked.
func (cm *committer) noteFailedRead(err error) error {
	if !cm.outlastsRead(err) {
		return cm.failUnlessCorrupt(err)
	}

	cm.indexMu.Lock()
	cm.lastFailedRead = failedRead{text: err.Error(), at: time.Now()}
	cm.indexMu.Unlock()

	cm.failedReadLog.Do(func() { cm.log.Error("the disk cannot read stored data: "+repairAdvice, "err", err) })
	return markRefused(err)
}

// failUnlessCorrupt is noteFailedRead for a caller that skips what it cannot read. Any system error therefore fails the
// store. Corruption is logged, and wrapped in ErrCorrupt.
func (cm *committer) failUnlessCorrupt(err error) error {
	if errors.Is(err, tree.ErrClosed) {
		return ErrClosed
	}
	if isSystemError(err) {
		return cm.fail(err)
	}

	cm.corruption.Note(err)
	return fmt.Errorf("%w: %w", ErrCorrupt, err)
}

// countFailedCheckpointLocked fails the store once ioAttempts checkpoints in a row have met an I/O error. It would
// otherwise look healthy until its memory is full. The caller must hold treeMu, but not the index lock.
func (cp *checkpointer) countFailedCheckpointLocked(err error) {
	if !IsIOError(err) {
		cp.ioFailures = 0
		return
	}

	cp.ioFailures++
	if cp.ioFailures >= ioAttempts {
		_ = cp.fail(fmt.Errorf("%d checkpoints in a row have failed: %w", cp.ioFailures, err))
	}
}

// failIfTreeFailed fails the store if its tree must be reopened, whichever write has caused that. A corrupt tree is
// still read, so that workers get the intact messages.
func (cp *checkpointer) failIfTreeFailed() {
	err := cp.file.Err()
	if err != nil && !errors.Is(datadir.Classify(err), ErrCorrupt) {
		_ = cp.fail(err)
	}
}

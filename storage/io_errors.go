package storage

import (
	"errors"
	"fmt"
	"syscall"

	"qserver/storage/folder"
	"qserver/storage/tree"
)

// This file decides what an I/O error does to a running store: see "I/O errors" in doc.go. A failed store accepts
// nothing more, and the server exits. No caller therefore has to undo or repeat the work that a failed read has
// interrupted, such as loading timers or resuming leases, because the next start does it all again.

// ioAttempts is how many times in a row a checkpoint, a refill or the extension of the log may meet an I/O error. The
// last of them fails the store.
const ioAttempts = 3

// isIOError reports whether err is a failure of the disk. Corruption is not. Neither is a lack of space or of file
// descriptors, which workers can outlast, and which might prevent the next start.
func isIOError(err error) bool {
	errno, ok := errors.AsType[syscall.Errno](err)
	if !ok || errors.Is(folder.Classify(err), ErrDamaged) {
		return false
	}

	switch errno {
	case syscall.ENOSPC, syscall.EDQUOT, syscall.EFBIG, syscall.EMFILE, syscall.ENFILE:
		return false
	}
	return true
}

// diskError marks a cause of the store's failure other than a write or sync of the log.
type diskError struct{ error }

func (e diskError) Unwrap() error { return e.error }

// fail makes the store refuse all further requests because of err, and returns the error for the current one. The index
// must not be locked.
func (cm *committer) fail(err error) error {
	cm.lockIndex()
	cm.failLocked(diskError{err})
	cm.unlockIndex()

	return fmt.Errorf("%w: %w", ErrFailed, err)
}

// noteFailedRead handles a failed read of the tree or the log, and returns the error for the caller. An I/O error fails
// the store. Corruption is logged, and wrapped in ErrDamaged. The index must not be locked.
func (cm *committer) noteFailedRead(err error) error {
	if errors.Is(err, tree.ErrClosed) {
		return ErrClosed
	}
	if isIOError(err) {
		return cm.fail(err)
	}

	cm.damage.Note(err)
	return fmt.Errorf("%w: %w", ErrDamaged, err)
}

// countFailedCheckpointLocked fails the store once ioAttempts checkpoints in a row have met an I/O error. It would
// otherwise look healthy until its memory is full. The caller must hold treeMu, but not the index lock.
func (cp *checkpointer) countFailedCheckpointLocked(err error) {
	if !isIOError(err) {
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
	if err != nil && !errors.Is(folder.Classify(err), ErrDamaged) {
		_ = cp.fail(err)
	}
}

package tree

import (
	"errors"
	"fmt"
	"syscall"
	"time"

	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"
)

// commit commits tx. After a disk error, it returns nil if the transaction could still be made durable. If the state is
// uncertain, it sets t.failed, which blocks updates until the tree is reopened. The caller must hold t.writer.
func (t *Tree) commit(tx *bbolt.Tx) error {
	txID := tx.ID()
	err := catchPanic(t.path, "commit", tx.Commit)
	if err == nil {
		return nil
	}

	if errors.Is(err, bolterrors.ErrMaxSizeReached) { // nothing was written
		return fmt.Errorf("update %s: %w: %w", t.path, errTooLarge, syscall.ENOSPC)
	}
	if isPanic(err) {
		// bbolt's state in memory is unreliable now. The file is safe, because its meta page is written last.
		t.failed = err
		_ = catchPanic(t.path, "roll back", tx.Rollback)
		return fmt.Errorf("update %s: %w", t.path, err)
	}

	if !t.rescueCommit(txID) {
		return fmt.Errorf("update %s: %w", t.path, err)
	}
	t.opts.Log.Warn("the tree's meta page was written again after a disk error", "file", t.path, "err", err)
	return nil
}

// rescueCommit handles a disk error in the commit of transaction id, and reports whether the transaction is durable
// nevertheless. If that is uncertain, it sets t.failed. The caller must hold t.writer.
func (t *Tree) rescueCommit(id int) bool {
	// bbolt may already have written the meta page that makes the transaction visible.
	committed, err := t.syncAfterFailedCommit(id)
	if err != nil {
		t.failed = fmt.Errorf("the tree must be reopened: %w", err)
		return false
	}

	if committed {
		// The transaction took effect although bbolt rolled it back. bbolt could now reuse pages that open readers
		// still see, so the next Update must wait for them.
		t.handle.readersExposed = true
	}
	return committed
}

// syncAfterFailedCommit reports whether transaction id is visible although it has failed to commit, and makes it
// durable if so. bbolt's rollback does not undo a meta page that it has written. All other pages were synced before
// that one. The caller must hold t.writer.
func (t *Tree) syncAfterFailedCommit(id int) (committed bool, err error) {
	// A read transaction has the ID of the last visible commit.
	const writable = false
	tx, err := t.begin(writable)
	if err != nil {
		return false, err
	}
	committed = tx.ID() == id
	if err := tx.Rollback(); err != nil {
		return false, err
	}

	// Without its meta page, the transaction has touched only free pages. The previous one is still durable, so the
	// disk, which may still be failing, need not be written.
	if !committed {
		return false, nil
	}

	// After a failed sync, the kernel may consider the meta page clean, so write it again before syncing.
	syncMeta := func() error { return rewriteAndSyncMeta(t.handle.file) }
	return true, catchPanic(t.path, "settle", syncMeta)
}

// awaitExposedReaders waits for all readers to finish if the previous transaction took effect although bbolt rolled it
// back. bbolt would otherwise reuse the pages which that transaction freed while older readers still see them. It fails
// after about a second, because a reader may be waiting for the writer. The caller must hold Tree.writer.
func (h *handle) awaitExposedReaders() error {
	const maxWaits = 1000 // of a millisecond each

	for waits := 0; h.readersExposed && h.db.Stats().OpenTxN > 0; waits++ {
		if waits == maxWaits {
			return errors.New("running reads must finish first, because a sync has failed")
		}
		time.Sleep(time.Millisecond)
	}

	h.readersExposed = false
	return nil
}

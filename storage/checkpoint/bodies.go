package checkpoint

import (
	"bytes"
	"errors"
	"fmt"
	"syscall"

	"qserver/storage/queue"
	"qserver/storage/schema"
	"qserver/storage/tree"
)

// Since format 4, a large body is stored once, by message ID, and only a small row moves through lanes and queues. A body is
// written and deleted in the same transaction as its row. See decision 17.

// apartBytes is the size from which a body is stored apart. The row of a smaller one fits into a block of a sorted run.
const apartBytes = 3800

func defaultIsLargeBody(body []byte) bool { return len(body) >= apartBytes }

// StressRuns is for tests. It calls Tree.StressRuns, and also stores about half of the small bodies apart.
func (f *File) StressRuns() {
	f.Tree.StressRuns()
	f.isLargeBody.Store(new(func(body []byte) bool {
		n := len(body)
		return defaultIsLargeBody(body) || (n > 0 && (n+int(body[n-1]))%2 == 0)
	}))
}

func (b *batch) needsBodyRow(body []byte) bool {
	return b.isLargeBody(body) && b.format >= queue.Format4
}

func (b *batch) bodyKey(id uint64) []byte {
	return b.takeAppended(schema.AppendBodyKey(b.reserveSmall(), id))
}

// putNewBody queues the write of a new message's body to the table Bodies, if it is too large to be inline in the
// message's row. row.Apart records that decision.
func (b *batch) putNewBody(row *newRow) {
	changedSinceEnqueue := row.encoded == nil
	if changedSinceEnqueue { // the body may have been replaced, so decide again
		row.Apart = b.needsBodyRow(row.Body)
	}
	if row.Apart {
		b.put(schema.Bodies, b.bodyKey(row.ID), row.Body)
	}
}

// putChangedBody writes or deletes a changed message's row in the table Bodies, as needed. Only a large body has such a
// row, which the flag Apart indicates.
func (b *batch) putChangedBody(change *changedRow) {
	bodyRowIsCurrent := change.Apart // a record that replaces the body clears this flag
	if bodyRowIsCurrent && !change.removed {
		return
	}

	// Decide where the body belongs now.
	change.Apart = !change.removed && b.needsBodyRow(change.Body)
	if !change.Apart {
		b.deleteBody(&change.old)
		return
	}

	key := b.bodyKey(change.ID)
	if change.old.Apart { // a move or redrive repeats the body in its record, so it may be unchanged
		if stored, _, err := b.tx.Get(schema.Bodies, key); err == nil && bytes.Equal(stored, change.Body) {
			return
		}
	}
	b.put(schema.Bodies, key, change.Body)
}

func (b *batch) deleteBody(row *queue.Row) {
	if row.Apart {
		b.del(schema.Bodies, b.bodyKey(row.ID))
	}
}

// FreeDeletedBodies reclaims some of the space that deleted bodies occupy among live ones, however little it is. It
// reports whether another call may free more.
func (f *File) FreeDeletedBodies() (more bool) {
	more, err := f.RemoveAnyDeleted()
	f.logRemovalFailure(err)
	return more
}

// logRemovalFailure logs why deleted bodies were not removed. A failure loses nothing.
func (f *File) logRemovalFailure(err error) {
	if err := f.ignoreCorruption(err); err != nil && !errors.Is(err, syscall.ENOSPC) {
		f.log.Warn("deleted bodies were not removed from the tree; will retry", "err", err)
	}
}

// attachBody loads row.Body from the table Bodies if it is stored apart. The body is valid only while view is open. A
// missing or corrupt body yields a *tree.CorruptError.
func (f *File) attachBody(view *tree.View, row *queue.Row) error {
	if !row.Apart {
		return nil
	}
	var key [8]byte
	body, found, err := view.Get(schema.Bodies, schema.AppendBodyKey(key[:0], row.ID))
	if err == nil && (!found || len(body) != int(row.Size)) {
		err = f.corruptError("body row", fmt.Errorf("message %d lacks its body of %d bytes", row.ID, row.Size))
	}
	row.Body, row.Apart = body, false
	return err
}

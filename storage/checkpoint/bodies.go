package checkpoint

import (
	"bytes"
	"errors"
	"fmt"
	"syscall"
	"time"

	"qserver/storage/queue"
	"qserver/storage/schema"
	"qserver/storage/tree"
)

// A large body is stored once, by message ID, and only a small row moves through lanes and queues. A body is
// written and deleted in the same transaction as its row. See decision 17.

// apartBytes is the size from which a body is stored apart. The row of a smaller one fits into a block of a sorted run.
const apartBytes = 3800

func defaultIsLargeBody(body []byte) bool { return len(body) >= apartBytes }

// StressRuns makes a few small messages exercise the code for large data sets, for tests. It calls Tree.StressRuns, and
// also stores about half of the small bodies in the table Bodies, as if they were large.
func (f *File) StressRuns() {
	f.Tree.StressRuns()

	treatAsLarge := func(body []byte) bool {
		if defaultIsLargeBody(body) {
			return true
		}
		if len(body) == 0 {
			return false
		}

		// The choice is arbitrary, but always the same for a given body.
		lastByte := int(body[len(body)-1])
		return (len(body)+lastByte)%2 == 0
	}
	f.isLargeBody.Store(&treatAsLarge)
}

// bodyKey encodes a message's key in the table Bodies into the batch's shared buffer (slab).
func (b *batch) bodyKey(id uint64) []byte {
	slab := b.reserveSmallSlab()
	slab = schema.AppendBodyKey(slab, id)
	return b.takeAppended(slab)
}

// putNewBody queues the write of a new message's body to the table Bodies, if it is too large to be inline in the
// message's row. row.Apart records that decision.
func (b *batch) putNewBody(row *newRow) {
	changedSinceEnqueue := row.encoded == nil
	if changedSinceEnqueue { // the body may have been replaced, so decide again
		row.Apart = b.isLargeBody(row.Body)
	}

	if row.Apart {
		b.put(schema.Bodies, b.bodyKey(row.ID), row.Body)
	}
}

// putChangedBody updates the table Bodies after a message has changed or was removed. That table holds only large
// bodies, whose messages have the flag Apart. A new body may therefore have to move into or out of it.
func (b *batch) putChangedBody(change *changedRow) {
	// A record that replaces the body clears Apart. If the flag is still set, the stored body is still right.
	bodyRowIsCurrent := change.Apart
	if bodyRowIsCurrent && !change.removed {
		return
	}

	// Decide where the body belongs now.
	change.Apart = !change.removed && b.isLargeBody(change.Body)
	if !change.Apart {
		b.deleteBody(&change.old)
		return
	}

	key := b.bodyKey(change.ID)
	if change.old.Apart { // a move or redrive repeats the body in its record, so it may be unchanged
		stored, _, err := b.tx.Get(schema.Bodies, key)
		if err == nil && bytes.Equal(stored, change.Body) {
			return
		}
	}
	b.put(schema.Bodies, key, change.Body)
}

// deleteBody queues the deletion of a message's body, if it is stored apart from its row.
func (b *batch) deleteBody(row *queue.Row) {
	if row.Apart {
		b.del(schema.Bodies, b.bodyKey(row.ID))
	}
}

// FreeDeletedBodies reclaims some of the space that deleted bodies occupy among live ones, however little it is. It
// reports whether another call may free more.
func (f *File) FreeDeletedBodies() (more bool) {
	f.removeBodies(func() (err error) {
		more, err = f.RemoveAnyDeleted()
		return err
	})
	return more
}

// removeBodies calls remove, unless the removal of deleted bodies is paused. A failure loses nothing, and is logged
// unless the disk is full.
func (f *File) removeBodies(remove func() error) {
	if f.removalPause.active() {
		return
	}

	began := time.Now()
	err := f.ignoreCorruption(remove())
	f.removalPause.noteAttempt(began, err)
	if err != nil && !errors.Is(err, syscall.ENOSPC) {
		f.WarnOfUpkeep("deleted bodies were not removed from the tree; will retry", err)
	}
}

// attachBody loads row.Body from the table Bodies if it is stored apart. The body is valid only while view is open. A
// missing or corrupt body yields a *tree.CorruptError.
func (f *File) attachBody(view *tree.View, row *queue.Row) error {
	if !row.Apart {
		return nil
	}

	var keyBuf [8]byte
	key := schema.AppendBodyKey(keyBuf[:0], row.ID)
	body, found, err := view.Get(schema.Bodies, key)
	row.Body = body
	row.Apart = false
	if err != nil {
		return err
	}

	if !found || len(body) != int(row.Size) {
		cause := fmt.Errorf("message %d lacks its body of %d bytes", row.ID, row.Size)
		return f.corruptError("body row", cause)
	}
	return nil
}

package tree

import (
	"bytes"
	"errors"
	"slices"
)

// runCursor walks over the entries of one sorted run. It belongs to its transaction's goroutine, and needs no lock.
type runCursor struct {
	treeCursor *cursor // at the current block. Cursors that only seek may share one.
	prefix     []byte  // of the run's stored keys
	runIndex   int     // index in the manifest

	blockKey    []byte // the block's stored key
	block       []byte
	pageID      uint64
	lostEntries bool  // the block is corrupt, and entries may be missing from it
	offset      int   // of entry in block
	entry       entry // nil at the end of the run

	searchKey []byte // the stored key for which seek last searched the pages
	prevKey   []byte // key of the entry before entry; nil if the cursor has not passed one since that search

	onLostEntries func(*CorruptError) error // called for each block that has lost entries; may be nil
}

// seek goes to the first entry whose key is not below key. It is cheap within the current block.
func (c *runCursor) seek(key []byte) error {
	if c.needsSearch(key) {
		if err := c.search(key); err != nil {
			// Forget the position, so that the next seek searches again.
			c.searchKey = nil
			c.prevKey = nil
			return err
		}
	}

	for c.entry != nil && bytes.Compare(c.entry.key(), key) < 0 {
		if err := c.next(); err != nil {
			return err
		}
	}
	return nil
}

// needsSearch reports whether a seek to key must search the tree from its root, rather than step forward within the
// current block. It must if this is the first seek, or if key lies behind the cursor or beyond the block.
func (c *runCursor) needsSearch(key []byte) bool {
	movesForward := false
	if c.prevKey != nil { // the last key that the cursor has passed
		movesForward = bytes.Compare(key, c.prevKey) > 0
	} else if len(c.searchKey) > 0 { // the cursor is still where the last search left it
		lastSought := c.searchKey[runPrefixLen:]
		movesForward = bytes.Compare(key, lastSought) >= 0
	}
	if !movesForward {
		return true
	}

	mustAdvance := c.entry != nil && bytes.Compare(key, c.entry.key()) > 0
	return mustAdvance && c.blockEndsBefore(key)
}

// blockEndsBefore reports whether the current block's last entry sorts before key.
func (c *runCursor) blockEndsBefore(key []byte) bool {
	lastKey := c.blockKey[runPrefixLen:] // a block is stored under the run's prefix and its last entry's key
	return bytes.Compare(lastKey, key) < 0
}

// appendBlockKey appends the stored key of a block of this run that ends with lastKey.
func (c *runCursor) appendBlockKey(dst, lastKey []byte) []byte {
	dst = append(dst, c.prefix...)
	return append(dst, lastKey...)
}

// search sets c.entry to the first entry of the block in which key belongs, or to nil if key is beyond the last block.
// c reads a run: a sorted list of entries, divided into blocks, each of which is one row of the B+ tree.
//
// Corruption is an error, unless c.treeCursor.onCorrupt is set: then it is reported there and skipped.
func (c *runCursor) search(key []byte) error {
	// A block is stored under c.prefix plus its last key, so the first row at or after c.searchKey is the right one.
	c.searchKey = c.appendBlockKey(c.searchKey[:0], key)
	c.prevKey = nil
	c.clearEntry()

	if err := c.treeCursor.descend(c.searchKey); err != nil {
		return c.resumeAfterCorruptPage(err)
	}
	searchEnd := *c.treeCursor.position() // a copy, because treeCursor may move on

	if err := c.loadBlockAtOrAfterCursor(); err != nil {
		return err
	}

	blockCoversKey := c.entry != nil && bytes.Compare(c.entry.key(), key) <= 0
	if blockCoversKey {
		return nil
	}

	// No block covers key. A corrupt block key could have made the search overshoot, so verify the previous row.
	return c.checkPrecedingRow(&searchEnd)
}

// loadBlockAtOrAfterCursor loads the block that a search has found. If the search has ended past the last row of a
// leaf, that block is in the next leaf.
func (c *runCursor) loadBlockAtOrAfterCursor() error {
	moveErr := c.treeCursor.leaveFinishedLeaf()
	if err := c.tolerateCorruption(moveErr); err != nil {
		return err
	}
	return c.loadBlock()
}

// clearEntry leaves the cursor without a current entry.
func (c *runCursor) clearEntry() {
	c.entry = nil
	c.offset = 0
}

// resumeAfterCorruptPage moves to the first block after the page at which a search has failed with pageErr. It returns
// the error instead if the cursor does not tolerate corruption.
func (c *runCursor) resumeAfterCorruptPage(pageErr error) error {
	moveErr := c.treeCursor.skipCorrupt(pageErr)
	if err := c.tolerateCorruption(moveErr); err != nil {
		return err
	}
	return c.loadBlock()
}

// leaveFinishedLeaf goes to the next leaf if the cursor is past the last row of its own.
func (c *cursor) leaveFinishedLeaf() error {
	leaf := c.position()
	if leaf.index == leaf.page.count {
		return c.nextLeaf()
	}
	return nil
}

// checkPrecedingRow makes sure that a search has not missed its key because of corruption. leaf is where the search
// ended.
//
// A block of entries is stored under its last key. If that key is corrupted from "m" to "c", a search for "k" passes
// over the block and ends one row too far. So the row before the end is verified.
func (c *runCursor) checkPrecedingRow(leaf *level) error {
	previous := leaf.index - 1
	if previous < 0 {
		return nil
	}

	key := leaf.page.key(previous)
	stored := leaf.page.value(previous)
	if !mayBeMisplacedBlock(key, stored) {
		return nil
	}

	corruption := c.misplacedBlockError(leaf.page.id)
	return c.tolerateCorruption(corruption)
}

// mayBeMisplacedBlock reports whether a stored row may be a block with a corrupt key. A large row is not examined.
func mayBeMisplacedBlock(key, stored []byte) bool {
	if len(stored) > maxVerifiedNeighborBytes {
		return false
	}

	_, _, keyTrusted := openBlock(key, stored)
	return !keyTrusted && mayBelongTo(prefixBlock, key, stored)
}

// next advances to the run's next entry, which may be in the next block. At the end of the run, c.entry becomes nil.
func (c *runCursor) next() error {
	c.prevKey = c.entry.key()
	c.offset += len(c.entry)
	if c.offset < len(c.block) {
		c.entry = firstEntry(c.block[c.offset:])
		return nil
	}

	return c.nextBlock()
}

// nextBlock goes to the first entry of the next block.
func (c *runCursor) nextBlock() error {
	if err := c.leaveBlock(); err != nil {
		return err
	}
	return c.loadBlock()
}

// leaveBlock moves c.treeCursor to the next stored row, without loading it.
func (c *runCursor) leaveBlock() error {
	err := c.treeCursor.next()
	c.clearEntry()
	return c.tolerateCorruption(err)
}

// loadBlock moves to the first entry of the block at c.treeCursor. The caller must have cleared c.entry, which stays
// nil at the end of the run. A corrupt block is passed to c.treeCursor.onCorrupt and skipped, or is an error if that is
// nil.
func (c *runCursor) loadBlock() error {
	for {
		switch c.readBlock() {
		case blockUsable:
			return c.enterBlock()
		case runEnded:
			return nil
		case blockCorrupt:
			corruption := c.misplacedBlockError(c.pageID)
			if c.treeCursor.onCorrupt == nil {
				return corruption
			}

			c.treeCursor.onCorrupt(corruption)
			if err := c.leaveBlock(); err != nil {
				return err
			}
		}
	}
}

// blockStatus says what a runCursor has found where it expects its next block.
type blockStatus int

const (
	blockUsable  blockStatus = iota // the next block of the run
	blockCorrupt                    // a row whose key is corrupt or out of place
	runEnded                        // the run has no more blocks
)

// readBlock decodes the B+ tree row at c.treeCursor into c.block, and reports whether it continues the cursor's run. A
// run is a sorted list of entries. It is stored in blocks, one per row, whose keys begin with c.prefix.
func (c *runCursor) readBlock() blockStatus {
	key, value, ok := c.treeCursor.row()
	if !ok {
		return runEnded
	}

	c.blockKey = key
	c.pageID = c.treeCursor.position().page.id

	// openBlock salvages what it can of a corrupt block, unless the row's key may be corrupt too.
	var keyTrusted bool
	c.block, c.lostEntries, keyTrusted = openBlock(key, value)
	if !keyTrusted {
		return blockCorrupt
	}

	if !bytes.HasPrefix(key, c.prefix) {
		if err := c.treeCursor.checkWithinLeaf(key); err != nil {
			return blockCorrupt // the row is in the wrong page, so the run may continue after it
		}
		return runEnded
	}

	// The block must begin after the last entry that the cursor has passed.
	if c.prevKey != nil && bytes.Compare(firstEntry(c.block).key(), c.prevKey) <= 0 {
		return blockCorrupt
	}
	return blockUsable
}

// enterBlock moves to the first entry of the current block. If only a part of it was salvaged, it reports the loss.
func (c *runCursor) enterBlock() error {
	c.entry = firstEntry(c.block)
	if !c.lostEntries || c.onLostEntries == nil {
		return nil
	}

	unknownKey := []byte{}
	return c.onLostEntries(c.corruptRowError(unknownKey))
}

// tolerateCorruption passes a corruption error to the cursor's onCorrupt callback, and returns nil so that the caller
// continues. If there is no callback, or err is not corruption, it returns err.
func (c *runCursor) tolerateCorruption(err error) error {
	corruption, isCorruption := errors.AsType[*CorruptError](err)
	if !isCorruption || c.treeCursor.onCorrupt == nil {
		return err
	}

	c.treeCursor.onCorrupt(corruption)
	return nil
}

// misplacedBlockError returns the error for a block whose key is corrupt or out of order.
func (c *runCursor) misplacedBlockError(pageID uint64) *CorruptError {
	return c.treeCursor.src.corruptError(pageID, "a block of rows in page %d fails its checksum", pageID)
}

// checksumError returns the error for an unspecified row of the current block.
func (c *runCursor) checksumError() *CorruptError {
	return c.treeCursor.src.corruptError(c.pageID, "a row of page %d fails its checksum", c.pageID)
}

// corruptRowError returns the error for the row of the current block that has this key.
func (c *runCursor) corruptRowError(key []byte) *CorruptError {
	err := c.checksumError()
	err.Key = key
	return err
}

// merger orders cursors by their current key, and for equal keys from the newest run to the oldest.
type merger []*runCursor

// add inserts a cursor at its place in the key order. A cursor that is at the end of its run is left out.
func (m *merger) add(cur *runCursor) {
	*m = slices.Insert(*m, 0, cur)
	m.reorderFirst()
}

// reorderFirst restores the order after the first cursor has moved, or removes that cursor at the end of its run.
func (m *merger) reorderFirst() {
	cursors := *m
	moved := cursors[0]
	if moved.entry == nil {
		*m = slices.Delete(cursors, 0, 1)
		return
	}

	// Shift the cursors that now precede the moved one to the left. With equal keys, the newer run comes first.
	key := moved.entry.key()
	i := 0
	for i+1 < len(cursors) {
		next := cursors[i+1]
		order := bytes.Compare(key, next.entry.key())
		winsTie := order == 0 && moved.runIndex > next.runIndex
		if order < 0 || winsTie {
			break
		}

		cursors[i] = next
		i++
	}
	cursors[i] = moved
}

// advancePast calls advance for each cursor that is at key, and keeps the cursors in order. No cursor may be before
// key, and advance must move the cursor forward.
func (m *merger) advancePast(key []byte, advance func(*runCursor) error) error {
	for len(*m) > 0 {
		first := (*m)[0]
		if !bytes.Equal(first.entry.key(), key) {
			break
		}

		if err := advance(first); err != nil {
			return err
		}
		m.reorderFirst()
	}
	return nil
}

package tree

import (
	"bytes"
	"errors"
	"slices"
)

// runCursor walks over the entries of one sorted run. It belongs to its transaction's goroutine, and needs no lock.
type runCursor struct {
	pages    *cursor // at the current block. Cursors that only seek may share one.
	prefix   []byte  // of the run's stored keys
	runIndex int     // index in the manifest

	blockKey    []byte // the block's stored key
	block       []byte
	page        uint64
	lostEntries bool  // the block is corrupt, and entries may be missing from it
	offset      int   // of entry in block
	entry       entry // nil at the end of the run

	sought  []byte // the stored key for which seek last searched the pages
	prevKey []byte // key of the entry before entry; nil if the cursor has not passed one since that search

	onLostEntries func(*CorruptError) error // called for each block that has lost entries; may be nil
}

// seek goes to the first entry whose key is not below key. It is cheap within the current block.
func (c *runCursor) seek(key []byte) error {
	if c.needsSearch(key) {
		if err := c.search(key); err != nil {
			c.sought, c.prevKey = nil, nil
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

// needsSearch reports whether a seek to key must search the pages: it is the first, goes backward, or leaves the
// current block.
func (c *runCursor) needsSearch(key []byte) bool {
	ahead := false
	if c.prevKey != nil {
		ahead = bytes.Compare(key, c.prevKey) > 0
	} else if len(c.sought) > 0 {
		ahead = bytes.Compare(key, c.sought[runPrefixLen:]) >= 0
	}
	if !ahead {
		return true
	}

	return c.entry != nil && bytes.Compare(key, c.entry.key()) > 0 && bytes.Compare(key, c.blockKey[runPrefixLen:]) > 0
}

// search moves the cursor to the start of the block in which key belongs: the run's first block whose last key is not
// below key. If there is none, c.entry becomes nil.
func (c *runCursor) search(key []byte) error {
	// A block is stored under the run's prefix followed by the key of its last entry.
	c.sought = append(append(c.sought[:0], c.prefix...), key...)
	c.prevKey = nil
	c.entry = nil

	// If a page on the way is corrupt and the cursor may skip it, continue in the next readable leaf.
	if err := c.pages.descend(c.sought); err != nil {
		moveErr := c.pages.skipCorrupt(err)
		return c.load(moveErr)
	}

	leaf := *c.pages.leaf() // a copy, because the cursor may move on
	if err := c.load(c.pages.leaveFinishedLeaf()); err != nil {
		return err
	}

	blockCoversKey := c.entry != nil && bytes.Compare(c.entry.key(), key) <= 0
	if blockCoversKey {
		return nil
	}
	return c.checkPrecedingRow(&leaf)
}

// leaveFinishedLeaf goes to the next leaf if the cursor is past the last row of its own.
func (c *cursor) leaveFinishedLeaf() error {
	if l := c.leaf(); l.index == l.page.count {
		return c.nextLeaf()
	}
	return nil
}

// checkPrecedingRow checks the row before the one at which a search ended in leaf. It could be the block with the entry
// sought, if corruption has lowered its key.
func (c *runCursor) checkPrecedingRow(leaf *level) error {
	left := leaf.index - 1
	if left >= 0 && mayBeMisplacedBlock(leaf.page.key(left), leaf.page.value(left)) {
		return c.tolerateCorruption(c.misplacedBlockError(leaf.page.id))
	}
	return nil
}

// mayBeMisplacedBlock reports whether a stored row may be a block with a corrupt key. A large row is not examined.
func mayBeMisplacedBlock(key, stored []byte) bool {
	if len(stored) > maxNeighbourCheck {
		return false
	}
	_, _, keyTrusted := openBlock(key, stored)
	return !keyTrusted && mayBelongTo(prefixBlock, key, stored)
}

// next goes to the next entry.
func (c *runCursor) next() error {
	c.prevKey = c.entry.key()
	c.offset += len(c.entry)
	if c.offset < len(c.block) {
		c.entry = firstEntry(c.block[c.offset:])
		return nil
	}
	return c.load(c.pages.next())
}

// load moves to the first entry of the block at c.pages, or sets c.entry to nil at the end of the run. moveErr is the
// result of moving c.pages there, as in c.load(c.pages.next()). Unusable blocks are skipped if tolerateCorruption allows it.
func (c *runCursor) load(moveErr error) error {
	c.entry = nil
	c.offset = 0

	// Each row of c.pages stores one block. Advance until a block is usable, which the first normally is.
	for {
		if err := c.tolerateCorruption(moveErr); err != nil {
			return err
		}

		usable, runEnded := c.readBlock()
		if runEnded {
			return nil
		}
		if usable {
			return c.enterBlock()
		}
		if err := c.tolerateCorruption(c.misplacedBlockError(c.page)); err != nil {
			return err
		}
		moveErr = c.pages.next()
	}
}

// readBlock makes the stored row at c.pages the cursor's current block of entries. usable means that it is the next
// block of this run, and runEnded that the run has no more. If both are false, the row is corrupt or misplaced.
func (c *runCursor) readBlock() (usable, runEnded bool) {
	key, value, ok := c.pages.row()
	if !ok {
		return false, true
	}

	c.blockKey = key
	c.page = c.pages.leaf().page.id
	var keyTrusted bool
	c.block, c.lostEntries, keyTrusted = openBlock(key, value)
	if !keyTrusted {
		return false, false
	}

	// A key with another prefix ends the run, unless a misdirected write has put the row into the wrong leaf.
	if !bytes.HasPrefix(key, c.prefix) {
		return false, c.pages.checkWithinLeaf(key) == nil
	}

	// The block must begin after the last entry that the cursor has passed.
	inKeyOrder := c.prevKey == nil || bytes.Compare(c.prevKey, firstEntry(c.block).key()) < 0
	return inKeyOrder, false
}

// enterBlock moves to the first entry of the current block. If only a part of it was salvaged, it reports the loss.
func (c *runCursor) enterBlock() error {
	c.entry = firstEntry(c.block)
	if c.lostEntries && c.onLostEntries != nil {
		return c.onLostEntries(c.corruptRowError([]byte{}))
	}
	return nil
}

// tolerateCorruption reports corruption and returns nil if the cursor skips corrupt pages. Otherwise it returns err.
func (c *runCursor) tolerateCorruption(err error) error {
	if damage, ok := errors.AsType[*CorruptError](err); ok && c.pages.onCorrupt != nil {
		c.pages.onCorrupt(damage)
		return nil
	}
	return err
}

// misplacedBlockError returns the error for a block whose key is corrupt or out of order.
func (c *runCursor) misplacedBlockError(page uint64) *CorruptError {
	return c.pages.src.corruptError(page, "a block of rows in page %d fails its checksum", page)
}

// corruptRowError returns the error for a row of the current block.
func (c *runCursor) corruptRowError(key []byte) *CorruptError {
	err := c.pages.src.corruptError(c.page, "a row of page %d fails its checksum", c.page)
	err.Key = key
	return err
}

// merger orders cursors by their current key, and for equal keys from the newest run to the oldest.
type merger []*runCursor

func (m *merger) add(c *runCursor) {
	*m = slices.Insert(*m, 0, c)
	m.reorderFirst()
}

// reorderFirst restores the order after the first cursor has moved, or removes that cursor at the end of its run.
func (m *merger) reorderFirst() {
	heads := *m
	c := heads[0]
	if c.entry == nil {
		*m = slices.Delete(heads, 0, 1)
		return
	}
	i := 0
	for key := c.entry.key(); i+1 < len(heads); i++ {
		next := heads[i+1]
		if order := bytes.Compare(key, next.entry.key()); order < 0 || (order == 0 && c.runIndex > next.runIndex) {
			break
		}
		heads[i] = next
	}
	heads[i] = c
}

// advancePast calls advance for each cursor that is at key.
func (m *merger) advancePast(key []byte, advance func(*runCursor) error) error {
	for len(*m) > 0 && bytes.Equal((*m)[0].entry.key(), key) {
		if err := advance((*m)[0]); err != nil {
			return err
		}
		m.reorderFirst()
	}
	return nil
}

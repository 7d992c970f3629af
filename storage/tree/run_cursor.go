package tree

import (
	"bytes"
	"errors"
	"slices"
)

// runCursor walks over the entries of one sorted run. It belongs to its transaction's goroutine, and needs no lock.
type runCursor struct {
	pages  *cursor // at the current block. Cursors that only seek may share one.
	prefix []byte  // of the run's stored keys
	age    int     // index in the manifest

	stored []byte // the block's stored key
	block  []byte
	page   uint64
	lost   bool  // the block is corrupt, and entries may be missing from it
	offset int   // of entry in block
	entry  entry // nil at the end of the run

	sought   []byte // the stored key for which seek last searched the pages
	previous []byte // key of the entry before entry; nil if the cursor has not passed one since that search

	onLoss func(*CorruptError) error // called for each block that has lost entries; may be nil
}

// seek goes to the first entry whose key is not below key. It is cheap within the current block.
func (c *runCursor) seek(key []byte) error {
	if c.needsSearch(key) {
		if err := c.search(key); err != nil {
			c.sought, c.previous = nil, nil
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
	if c.previous != nil {
		ahead = bytes.Compare(key, c.previous) > 0
	} else if len(c.sought) > 0 {
		ahead = bytes.Compare(key, c.sought[runPrefixLen:]) >= 0
	}
	if !ahead {
		return true
	}

	return c.entry != nil && bytes.Compare(key, c.entry.key()) > 0 && bytes.Compare(key, c.stored[runPrefixLen:]) > 0
}

// search goes to the first block whose last key is not below key.
func (c *runCursor) search(key []byte) error {
	c.sought = append(append(c.sought[:0], c.prefix...), key...)
	c.previous = nil
	c.entry = nil

	if err := c.pages.descend(c.sought); err != nil {
		return c.load(c.pages.skipCorrupt(err))
	}
	leaf := *c.pages.leaf()
	var err error
	if leaf.i == leaf.page.count {
		err = c.pages.nextLeaf()
	}
	if err := c.load(err); err != nil {
		return err
	}

	blockCoversKey := c.entry != nil && bytes.Compare(c.entry.key(), key) <= 0
	if leaf.i == 0 || blockCoversKey {
		return nil
	}

	// The entry could be in the block to the left, if corruption has lowered that block's key.
	if mayBeMisplacedBlock(leaf.page.key(leaf.i-1), leaf.page.value(leaf.i-1)) {
		return c.tolerate(c.misplaced(leaf.page.id))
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
	c.previous = c.entry.key()
	c.offset += len(c.entry)
	if c.offset < len(c.block) {
		c.entry = firstEntry(c.block[c.offset:])
		return nil
	}
	return c.load(c.pages.next())
}

// load moves to the first entry of the block at c.pages, or sets c.entry to nil at the end of the run. err is the
// result of moving c.pages there, as in c.load(c.pages.next()). Unusable blocks are skipped if tolerate allows it.
func (c *runCursor) load(err error) error {
	c.entry = nil
	c.offset = 0

	// Each row of c.pages stores one block. Advance until a block is usable, which the first normally is.
	for ; ; err = c.pages.next() {
		if err := c.tolerate(err); err != nil {
			return err
		}

		usable, runEnded := c.readBlock()
		if runEnded {
			return nil
		}
		if usable {
			return c.enterBlock()
		}
		if err := c.tolerate(c.misplaced(c.page)); err != nil {
			return err
		}
	}
}

// readBlock opens the row at c.pages as the current block. A row that is neither usable nor ends the run is corrupt.
func (c *runCursor) readBlock() (usable, runEnded bool) {
	key, value, ok := c.pages.row()
	if !ok {
		return false, true
	}

	c.stored = key
	c.page = c.pages.leaf().page.id
	var keyTrusted bool
	c.block, c.lost, keyTrusted = openBlock(key, value)
	if !keyTrusted {
		return false, false
	}

	// A key outside the run ends it, unless it belongs to a later leaf.
	if !bytes.HasPrefix(key, c.prefix) {
		return false, c.pages.withinLeaf(key) == nil
	}

	inKeyOrder := c.previous == nil || bytes.Compare(c.previous, firstEntry(c.block).key()) < 0
	return inKeyOrder, false
}

// enterBlock moves to the first entry of the current block. If only a part of it was salvaged, it reports the loss.
func (c *runCursor) enterBlock() error {
	c.entry = firstEntry(c.block)
	if c.lost && c.onLoss != nil {
		return c.onLoss(c.corruptRow([]byte{}))
	}
	return nil
}

// tolerate reports corruption and returns nil if the cursor skips corrupt pages. Otherwise it returns err.
func (c *runCursor) tolerate(err error) error {
	if damage, ok := errors.AsType[*CorruptError](err); ok && c.pages.damaged != nil {
		c.pages.damaged(damage)
		return nil
	}
	return err
}

// misplaced returns the error for a block whose key is corrupt or out of order.
func (c *runCursor) misplaced(page uint64) *CorruptError {
	return c.pages.s.corrupt(page, "a block of rows in page %d fails its checksum", page)
}

// corruptRow returns the error for a row of the current block.
func (c *runCursor) corruptRow(key []byte) *CorruptError {
	err := c.pages.s.corrupt(c.page, "a row of page %d fails its checksum", c.page)
	err.Key = key
	return err
}

// merger orders cursors by their current key, and for equal keys from the newest run to the oldest.
type merger []*runCursor

func (m *merger) add(c *runCursor) {
	*m = slices.Insert(*m, 0, c)
	m.settle()
}

// settle restores the order after the first cursor has moved, or removes that cursor at the end of its run.
func (m *merger) settle() {
	heads := *m
	c := heads[0]
	if c.entry == nil {
		*m = slices.Delete(heads, 0, 1)
		return
	}
	i := 0
	for key := c.entry.key(); i+1 < len(heads); i++ {
		next := heads[i+1]
		if order := bytes.Compare(key, next.entry.key()); order < 0 || (order == 0 && c.age > next.age) {
			break
		}
		heads[i] = next
	}
	heads[i] = c
}

// pass calls advance for each cursor that is at key.
func (m *merger) pass(key []byte, advance func(*runCursor) error) error {
	for len(*m) > 0 && bytes.Equal((*m)[0].entry.key(), key) {
		if err := advance((*m)[0]); err != nil {
			return err
		}
		m.settle()
	}
	return nil
}

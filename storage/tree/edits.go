package tree

import (
	"bytes"
	"slices"
)

// edit is a buffered write to a packed table.
type edit struct {
	entry
	replacedBytes int // size of the entry that it hides, if known
}

// editBuffer holds a transaction's edits as a stack of sorted segments. Each except the newest is less than half the
// size of the one below. Edits in key order are only appended, and any other order costs a merge sort. It is guarded by
// Tree.writer.
type editBuffer struct {
	edits      []edit
	boundaries []int // where the segments after the first begin
	spare      []edit
}

// add appends newEdit to the buffer, which is a stack of segments, each sorted by key. If newEdit does not sort after
// the last edit, it starts a new segment.
func (b *editBuffer) add(newEdit edit) {
	count := len(b.edits)
	outOfOrder := count > 0 && bytes.Compare(newEdit.key(), b.edits[count-1].key()) <= 0
	if outOfOrder {
		for b.topNeedsMerge() { // keeps the number of segments logarithmic
			b.mergeTop()
		}
		b.boundaries = append(b.boundaries, len(b.edits))
	}

	b.edits = append(b.edits, newEdit)
}

// segmentCount returns the number of sorted segments. An empty buffer has one, which is empty.
func (b *editBuffer) segmentCount() int { return len(b.boundaries) + 1 }

// topNeedsMerge reports whether the newest segment is at least half as long as the one before it.
func (b *editBuffer) topNeedsMerge() bool {
	top := b.segmentCount() - 1
	if top == 0 {
		return false // there is only one segment
	}
	return 2*len(b.segment(top)) >= len(b.segment(top-1))
}

// segment returns the i-th sorted part of b.edits. b.boundaries[i] is where part i ends and part i+1 begins.
func (b *editBuffer) segment(i int) []edit {
	start := 0
	if i > 0 {
		start = b.boundaries[i-1]
	}

	end := len(b.edits)
	if i < len(b.boundaries) {
		end = b.boundaries[i]
	}

	return b.edits[start:end]
}

// mergeTop merges the two newest sorted segments into one, in place. If both have an edit for a key, the newer wins.
func (b *editBuffer) mergeTop() {
	// The result is written from the start of the older segment, so copy that one aside first. The newer needs no copy,
	// because each of its edits is read before the result grows far enough to overwrite it.
	top := b.segmentCount() - 1
	b.spare = append(b.spare[:0], b.segment(top-1)...)
	older := b.spare
	newer := b.segment(top)
	merged := b.edits[:len(b.edits)-len(older)-len(newer)]

	for len(older) > 0 && len(newer) > 0 {
		switch bytes.Compare(older[0].key(), newer[0].key()) {
		case -1:
			merged = append(merged, older[0])
			older = older[1:]
		case 0:
			older = older[1:] // the newer edit replaces it
		default:
			merged = append(merged, newer[0])
			newer = newer[1:]
		}
	}

	merged = append(merged, older...)
	b.edits = append(merged, newer...)
	b.boundaries = b.boundaries[:top-1]
}

// get returns the latest entry for key, or nil. It searches the buffer's sorted segments, newest first.
func (b *editBuffer) get(key []byte) entry {
	compareKey := func(e edit, key []byte) int { return bytes.Compare(e.key(), key) }

	for i := b.segmentCount() - 1; i >= 0; i-- {
		edits := b.segment(i)
		if len(edits) == 0 {
			continue
		}

		inRange := compareKey(edits[len(edits)-1], key) >= 0 && compareKey(edits[0], key) <= 0
		if !inRange {
			continue
		}

		if at, found := slices.BinarySearchFunc(edits, key, compareKey); found {
			return edits[at].entry
		}
	}
	return nil
}

// sorted returns the latest edit for each key, in key order.
func (b *editBuffer) sorted() []edit {
	for len(b.boundaries) > 0 {
		b.mergeTop()
	}
	return b.edits
}

// reset empties the buffer and keeps its memory.
func (b *editBuffer) reset() {
	*b = editBuffer{edits: b.edits[:0]}
}

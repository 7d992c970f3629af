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

// add buffers e. If its key does not follow the last one, it starts a new segment, after merging those of similar size.
func (b *editBuffer) add(e edit) {
	if n := len(b.edits); n > 0 && bytes.Compare(e.key(), b.edits[n-1].key()) <= 0 {
		for top := len(b.boundaries); top > 0 && 2*len(b.segment(top)) >= len(b.segment(top-1)); top-- {
			b.mergeTop()
		}
		b.boundaries = append(b.boundaries, len(b.edits))
	}
	b.edits = append(b.edits, e)
}

func (b *editBuffer) segment(i int) []edit {
	s := b.edits
	if i < len(b.boundaries) {
		s = s[:b.boundaries[i]]
	}
	if i > 0 {
		s = s[b.boundaries[i-1]:]
	}
	return s
}

// mergeTop merges the two newest segments. Of two edits with one key, the later wins.
func (b *editBuffer) mergeTop() {
	top := len(b.boundaries)
	b.spare = append(b.spare[:0], b.segment(top-1)...)
	older, newer := b.spare, b.segment(top)
	out := b.edits[:len(b.edits)-len(older)-len(newer)]
	for len(older) > 0 && len(newer) > 0 {
		switch bytes.Compare(older[0].key(), newer[0].key()) {
		case -1:
			out, older = append(out, older[0]), older[1:]
		case 0:
			older = older[1:]
		default:
			out, newer = append(out, newer[0]), newer[1:]
		}
	}
	out = append(out, older...)
	b.edits = append(out, newer...)
	b.boundaries = b.boundaries[:top-1]
}

// get returns the latest entry for key, or nil.
func (b *editBuffer) get(key []byte) entry {
	for i := len(b.boundaries); i >= 0; i-- {
		s := b.segment(i)
		if len(s) == 0 || bytes.Compare(key, s[len(s)-1].key()) > 0 || bytes.Compare(key, s[0].key()) < 0 {
			continue
		}
		if at, ok := slices.BinarySearchFunc(s, key, func(e edit, key []byte) int { return bytes.Compare(e.key(), key) }); ok {
			return s[at].entry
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

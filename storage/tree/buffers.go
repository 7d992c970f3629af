package tree

import "qserver/internal/bulk"

const slabBytes = 256 << 10

// buffers is the memory that write transactions reuse. It is guarded by Tree.writer.
type buffers struct {
	edits      []editBuffer // per table
	slabs      [][]byte
	slabsInUse int    // slabs in use
	rest       []byte // unused part of the last slab in use
}

// alloc returns size bytes, not necessarily zeroed, that stay reserved until the transaction ends. bbolt requires that
// of values.
func (b *buffers) alloc(size int) []byte {
	const maxSharedBytes = slabBytes / 8 // a larger buffer could waste much of a slab
	if size > maxSharedBytes {
		return bulk.Make(size)
	}

	// Move on to the next slab if the current one has too little left.
	if size > len(b.rest) {
		if b.slabsInUse == len(b.slabs) {
			b.slabs = append(b.slabs, make([]byte, slabBytes))
		}
		b.rest = b.slabs[b.slabsInUse]
		b.slabsInUse++
	}

	taken := b.rest[:size:size]
	b.rest = b.rest[size:]
	return taken
}

// reset makes all the memory available to the next transaction, without freeing it.
func (b *buffers) reset() {
	b.slabsInUse = 0
	b.rest = nil
	for i := range b.edits {
		b.edits[i].reset()
	}
}

// FreeBuffers releases the memory that write transactions reuse.
func (t *Tree) FreeBuffers() {
	t.writer.Lock()
	defer t.writer.Unlock()
	t.buffers = buffers{}
}

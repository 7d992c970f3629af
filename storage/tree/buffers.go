package tree

import "qserver/internal/bulk"

const slabBytes = 256 << 10

// buffers is the memory that write transactions reuse. It is guarded by Tree.writer.
type buffers struct {
	edits []editBuffer // per table
	slabs [][]byte
	used  int    // slabs in use
	rest  []byte // unused part of the last slab in use
}

// alloc returns n bytes, not necessarily zeroed, that stay reserved until the transaction ends. bbolt requires that of
// values.
func (b *buffers) alloc(n int) []byte {
	if n > slabBytes/8 {
		return bulk.Make(n)
	}
	if n > len(b.rest) {
		if b.used == len(b.slabs) {
			b.slabs = append(b.slabs, make([]byte, slabBytes))
		}
		b.rest = b.slabs[b.used]
		b.used++
	}
	taken := b.rest[:n:n]
	b.rest = b.rest[n:]
	return taken
}

func (b *buffers) reset() {
	b.used, b.rest = 0, nil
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

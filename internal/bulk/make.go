package bulk

import (
	"slices"
	"strings"
	"unsafe"
)

// maxPlainMake is the largest size that Make leaves to the built-in make.
const maxPlainMake = 2 << 20

// Make allocates size zeroed bytes without stalling other goroutines, even if size is large.
//
// A large buffer spends most of its time in page faults. The built-in make takes them while clearing the memory, where
// the garbage collector can hardly preempt it, so a collection and all who wait for one are delayed. Make has the
// kernel map the pages in system calls instead, which delay nobody.
func Make(size int) []byte {
	if size <= maxPlainMake {
		return make([]byte, size)
	}

	buffer := makeUncleared(size)
	for chunk := range slices.Chunk(buffer, Chunk) {
		mapPages(chunk)
		clear(chunk)
		yield()
	}
	return buffer
}

// makeUncleared allocates size bytes with arbitrary contents. The standard library offers that only through
// strings.Builder.
//
// This relies on how strings.Builder is implemented, since the contract of unsafe.StringData forbids writing to the
// bytes that it returns. Builder.String returns the builder's own buffer without copying it, and Grow has made that
// buffer at least size bytes long. The string is discarded, so nothing observes it changing.
func makeUncleared(size int) []byte {
	var builder strings.Builder
	builder.Grow(size)
	builder.WriteByte(0) // an empty string has no address

	firstByte := unsafe.StringData(builder.String())
	return unsafe.Slice(firstByte, size)
}

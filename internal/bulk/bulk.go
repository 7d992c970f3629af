// Package bulk copies large message bodies, and runs long computations, without stalling the process.
// Start reading at [Copy]. [Make] allocates a large buffer, [Yielder] divides a computation, [Pacer] slows down
// background work, and [PostponeGC] covers a copy that cannot be split.
//
// The Go runtime cannot preempt a goroutine inside copy or append. If a garbage collection needs to stop that goroutine, the others wait too.
// Copying tens of megabytes into pages that are not yet mapped takes hundreds of milliseconds on a busy machine, which is long enough for a cluster
// to miss its heartbeats and elect another leader.
package bulk

import (
	"hash/crc32"
	"runtime"
)

// Chunk is the most that is copied without a chance of preemption.
const Chunk = 256 << 10

// yield lets other goroutines run, and lets the garbage collector stop this one to scan its stack.
//
// runtime.Gosched alone does only the former: it discards a pending request to stop. On a busy machine the collector
// then misses the goroutine chunk after chunk, while every goroutine that allocates waits for the collection to end. A
// function's prologue honors the request, so this function must not be inlined.
//
//go:noinline
func yield() {
	runtime.Gosched()
}

// Copy copies min(len(dst), len(src)) bytes from src to dst, and yields between chunks. Unlike the built-in copy, it
// returns no count, and the slices must not overlap.
func Copy(dst, src []byte) {
	for len(src) > Chunk && len(dst) > Chunk {
		copy(dst, src[:Chunk])
		dst = dst[Chunk:]
		src = src[Chunk:]
		yield()
	}
	copy(dst, src)
}

// UpdateCRC adds data to a checksum as crc32.Update does, but yields between chunks. Use it for large data, and for
// memory-mapped data whose pages may have to be read from disk.
func UpdateCRC(sum uint32, table *crc32.Table, data []byte) uint32 {
	for len(data) > Chunk {
		sum = crc32.Update(sum, table, data[:Chunk])
		data = data[Chunk:]
		yield()
	}
	return crc32.Update(sum, table, data)
}

// Append appends src to dst, and yields between chunks so that a large copy stalls nobody. The slices must not overlap.
func Append(dst, src []byte) []byte {
	if len(src) <= Chunk {
		return append(dst, src...)
	}

	size := len(dst) + len(src)
	if size > cap(dst) {
		capacity := max(size, 2*len(dst))
		grown := Make(capacity)[:len(dst)]
		Copy(grown, dst)
		dst = grown
	}

	Copy(dst[len(dst):size], src)
	return dst[:size]
}

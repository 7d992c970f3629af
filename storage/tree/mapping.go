package tree

import (
	"math"
	"math/bits"
	"os"
	"syscall"
)

const (
	is32Bit = bits.UintSize == 32

	minMapSize       = 1 << 30
	preferredMapSize = 256 << 30
)

// mapSize returns how much address space to map for the file at path. When the file outgrows its mapping, bbolt waits
// for every open reader and blocks new ones, so one slow snapshot would stall the server. Unused address space costs no
// memory, but it may be scarce (ulimit -v, 39-bit ARM): the mapping takes at most a quarter of the largest free range.
func mapSize(path string) int {
	if is32Bit {
		return minMapSize
	}

	size := int64(preferredMapSize)
	if info, err := os.Stat(path); err == nil {
		size = max(size, 4*info.Size()) // leaves room for the file to grow
	}

	// Halve the size until a trial mapping of four times as much succeeds.
	for ; size > minMapSize; size /= 2 {
		const noFile = -1
		probe, err := syscall.Mmap(noFile, 0, int(4*size), syscall.PROT_NONE, syscall.MAP_ANON|syscall.MAP_PRIVATE)
		if err == nil {
			_ = syscall.Munmap(probe)
			return int(size)
		}
	}
	return minMapSize
}

// Capacity returns how many bytes a tree should hold at most on this platform. A 32-bit process must be able to map the
// file and a copy of it at the same time.
func Capacity() int64 {
	if is32Bit {
		return minMapSize * 7 / 8
	}
	return math.MaxInt64
}

// maxFileSize returns the file size at which Update fails, so that bbolt's offsets cannot overflow. 0 means no limit.
func maxFileSize() int {
	if is32Bit {
		const safetyMargin = 128 << 20
		return math.MaxInt32 - safetyMargin
	}
	return 0
}

//go:build !portable

package offline

import "golang.org/x/sys/unix"

// dropFromPageCache asks the kernel to forget its copy of the start of a file. That is only a hint, so errors are
// ignored. The rest stays, because the cache may have the only readable copy of a bad block.
func dropFromPageCache(fd uintptr) {
	const hugePage = 2 << 20 // the kernel keeps a page that is only partly in the range
	_ = unix.Fadvise(int(fd), 0, hugePage, unix.FADV_DONTNEED)
}

//go:build !portable

package offline

import "golang.org/x/sys/unix"

// dropFromPageCache asks the kernel to forget its copy of a file. That is only a hint, so errors are ignored.
func dropFromPageCache(fd uintptr) {
	const wholeFile = 0
	_ = unix.Fadvise(int(fd), 0, wholeFile, unix.FADV_DONTNEED)
}

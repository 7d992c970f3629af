//go:build !portable

package bulk

import "golang.org/x/sys/unix"

// mapPages has the kernel map the pages of buffer. If that fails, as it does before Linux 5.14, each page is mapped at
// its first use.
func mapPages(buffer []byte) {
	_ = unix.Madvise(buffer, unix.MADV_POPULATE_WRITE)
}

//go:build !portable

package datadir

import (
	"cmp"

	"golang.org/x/sys/unix"
)

// blockSize returns the unit of st's block counts. On Linux, Bsize is the preferred I/O size, which can be far larger.
func blockSize(st *unix.Statfs_t) int64 { return int64(cmp.Or(st.Frsize, st.Bsize)) }

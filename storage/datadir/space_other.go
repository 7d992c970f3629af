//go:build !linux || portable

package datadir

import "golang.org/x/sys/unix"

// blockSize returns the unit of st's block counts.
func blockSize(st *unix.Statfs_t) int64 { return int64(st.Bsize) }

//go:build !portable

package server

import "golang.org/x/sys/unix"

// isStaleMount reports whether path is a mount point whose file has no links. Linux before 5.8 does not report mount
// points, so there the missing links must suffice.
func isStaleMount(path string) bool {
	var file unix.Statx_t
	if err := unix.Statx(unix.AT_FDCWD, path, 0, unix.STATX_TYPE|unix.STATX_NLINK, &file); err != nil {
		return false // reading the file reports that
	}

	isDeleted := file.Mode&unix.S_IFMT == unix.S_IFREG && file.Mask&unix.STATX_NLINK != 0 && file.Nlink == 0
	reportsMounts := file.Attributes_mask&unix.STATX_ATTR_MOUNT_ROOT != 0
	isMount := file.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0
	return isDeleted && (isMount || !reportsMounts)
}

//go:build !portable

package datadir

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

// cacheID identifies dir and the page cache that holds its unsynced writes, or returns "" if it cannot. The ID changes
// when the machine reboots, when the file system is remounted, and when the directory is copied.
func cacheID(dir string) string {
	if !remountsAfterFailure(dir) {
		return ""
	}

	boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return ""
	}
	var stat unix.Statx_t
	if unix.Statx(unix.AT_FDCWD, dir, 0, unix.STATX_INO|unix.STATX_MNT_ID_UNIQUE, &stat) != nil {
		return ""
	}

	device := fmt.Sprintf("%d:%d", stat.Dev_major, stat.Dev_minor)
	mount := superblockID(device)
	if mount == "" && stat.Mask&unix.STATX_MNT_ID_UNIQUE != 0 { // before Linux 6.8, mount IDs are reused
		mount = fmt.Sprint(stat.Mnt_id)
	}
	if mount == "" {
		return ""
	}
	return fmt.Sprintf("boot=%s device=%s mount=%s inode=%d\n", strings.TrimSpace(string(boot)), device, mount, stat.Ino)
}

// remountsAfterFailure reports whether a disk failure that prevents MarkIncomplete normally forces a new mount of dir's
// file system. tmpfs counts, because it has no disk. Others, such as NFS and a full Btrfs, can drop unsynced writes,
// refuse to truncate the mark, and then recover under the same ID.
func remountsAfterFailure(dir string) bool {
	var stat unix.Statfs_t
	if unix.Statfs(dir, &stat) != nil {
		return false
	}

	switch uint32(stat.Type) {
	case unix.EXT4_SUPER_MAGIC, unix.XFS_SUPER_MAGIC, unix.TMPFS_MAGIC:
		return true
	}
	return false
}

// superblockID identifies the mounted ext4 or XFS file system on device (major:minor), or returns "". Unlike a mount
// ID, it is the same in the new mount namespace that a container or a systemd service gets at each start.
func superblockID(device string) string {
	target, err := os.Readlink("/sys/dev/block/" + device)
	if err != nil {
		return ""
	}

	// Mounting creates this directory, and sysfs gives it a new inode number.
	for _, kind := range []string{"ext4", "xfs"} {
		var stat unix.Stat_t
		if unix.Stat(filepath.Join("/sys/fs", kind, filepath.Base(target)), &stat) == nil {
			return fmt.Sprintf("%s-%d", kind, stat.Ino)
		}
	}
	return ""
}

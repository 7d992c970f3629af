// Package testdisk provides storage for tests. [Small] mounts a file system that fills up quickly, [UseMemory] makes
// syncs free, and an [Image] is a snapshot of a directory, used to simulate missing or outdated files.
package testdisk

import (
	"cmp"
	"fmt"
	"os"
	"syscall"
	"testing"

	"qserver/e2e/support/testmode"
)

// UseMemory makes t.TempDir return directories in memory, if 1 GiB is free there. Call it from TestMain.
func UseMemory() {
	if dir := MemoryDir(1 << 30); dir != "" {
		os.Setenv("TMPDIR", dir)
	}
}

// MemoryDir returns a directory in memory that has the given number of bytes free, or "" if there is none.
func MemoryDir(room uint64) string {
	dir := cmp.Or(os.Getenv("QSERVER_TEST_MEMORY_DIR"), "/dev/shm")
	var disk syscall.Statfs_t
	if err := syscall.Statfs(dir, &disk); err != nil || disk.Bavail*uint64(disk.Bsize) < room {
		return ""
	}
	return dir
}

// Small mounts a file system of the given size until the test ends. It returns the mount point and a function that
// resizes the file system. It needs root.
func Small(t testing.TB, bytes int64) (dir string, resize func(bytes int64)) {
	t.Helper()
	testmode.NeedRoot(t, "mount a small file system")

	dir = t.TempDir()
	mount := func(flags uintptr, bytes int64) error {
		return syscall.Mount("none", dir, "tmpfs", flags, fmt.Sprintf("size=%d", bytes))
	}
	if err := mount(0, bytes); err != nil {
		testmode.Missing(t, "a small file system can't be mounted here (in a container: --cap-add SYS_ADMIN): %v", err)
	}

	t.Cleanup(func() {
		if err := syscall.Unmount(dir, 0); err != nil {
			t.Error(err)
			_ = syscall.Unmount(dir, syscall.MNT_DETACH)
		}
	})

	return dir, func(bytes int64) {
		t.Helper()
		if err := mount(syscall.MS_REMOUNT, bytes); err != nil {
			t.Fatal(err)
		}
	}
}

// Bind mounts the file at source over the one at target until the test ends. Call Small first, which ends the test
// if mounting is not allowed.
func Bind(t testing.TB, source, target string) {
	t.Helper()
	if err := syscall.Mount(source, target, "", syscall.MS_BIND, ""); err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() {
		if err := syscall.Unmount(target, syscall.MNT_DETACH); err != nil {
			t.Error(err)
		}
	})
}

// Package testdisk gives tests other disks than the machine's: small ones that get full, and memory, where a sync costs nothing.
package testdisk

import (
	"cmp"
	"fmt"
	"os"
	"syscall"
	"testing"

	"qserver/internal/testsupport/testmode"
)

// UseMemory makes t.TempDir return folders in memory, if the machine has 1 GiB for them. It is for TestMain.
func UseMemory() {
	memory := cmp.Or(os.Getenv("QSERVER_TEST_MEMORY_DIR"), "/dev/shm")
	var st syscall.Statfs_t
	if err := syscall.Statfs(memory, &st); err == nil && int64(st.Bavail)*st.Bsize > 1<<30 {
		os.Setenv("TMPDIR", memory)
	}
}

// Small mounts a file system of so many bytes until the test ends. It returns the file system's folder, and a function that gives it another
// size. The test is skipped where mounting is not allowed.
func Small(t testing.TB, bytes int64) (dir string, resize func(bytes int64)) {
	t.Helper()
	testmode.NeedRoot(t, "mount a small file system")
	dir = t.TempDir()
	mount := func(flags uintptr, bytes int64) error {
		return syscall.Mount("none", dir, "tmpfs", flags, fmt.Sprintf("size=%d", bytes))
	}
	if err := mount(0, bytes); err != nil {
		t.Skipf("SKIP limits: a small file system can't be mounted here (in a container: --cap-add SYS_ADMIN): %v", err)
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

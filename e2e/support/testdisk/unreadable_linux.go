package testdisk

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
)

// FailMappedReads makes length bytes of the file at path, from offset on, unreadable in the mappings that this process
// has of it now. An access then raises a memory fault, as it does when the disk fails. The range is widened to whole
// system pages. System calls and later mappings still read the file. heal ends the failure, and may be called again.
func FailMappedReads(t testing.TB, path string, offset, length int64) (heal func()) {
	t.Helper()
	offset, length = offset&^int64(os.Getpagesize()-1), length+offset%int64(os.Getpagesize())

	if protectMapped(t, path, offset, offset+length, syscall.PROT_NONE) == 0 {
		t.Fatalf("offset %d of %s is not mapped", offset, path)
	}
	return sync.OnceFunc(func() { protectMapped(t, path, offset, offset+length, syscall.PROT_READ) })
}

// protectMapped sets the protection of the file's bytes [from, to) wherever they are mapped, and counts those places.
func protectMapped(t testing.TB, path string, from, to int64, protection uintptr) (places int) {
	t.Helper()
	path, err := filepath.EvalSymlinks(path)
	if err != nil {
		t.Fatal(err)
	}
	maps, err := os.ReadFile("/proc/self/maps")
	if err != nil {
		t.Fatal(err)
	}

	for line := range strings.Lines(string(maps)) {
		if !strings.HasSuffix(line, " "+path+"\n") {
			continue
		}

		var start, end, fileOffset int64
		var permissions string
		if _, err := fmt.Sscanf(line, "%x-%x %s %x", &start, &end, &permissions, &fileOffset); err != nil {
			t.Fatalf("mapping %q: %v", line, err)
		}

		first := start + max(from-fileOffset, 0)
		last := min(start+to-fileOffset, end)
		if first >= last {
			continue
		}
		// A mapping that began after the failure needs no healing, and its owner may unmap it at any moment.
		if protection == syscall.PROT_READ && strings.HasPrefix(permissions, "r") {
			continue
		}

		_, _, errno := syscall.Syscall(syscall.SYS_MPROTECT, uintptr(first), uintptr(last-first), protection)
		if errno != 0 {
			t.Fatalf("protect %s: %v", path, errno)
		}
		places++
	}
	return places
}

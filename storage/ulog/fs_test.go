package ulog

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

func fileWith(t *testing.T, content []byte) osFile {
	f, err := os.Create(filepath.Join(t.TempDir(), "file"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { f.Close() })
	if _, err := f.Write(content); err != nil {
		t.Fatal(err)
	}
	return osFile{f}
}

func occupiedBytes(t *testing.T, f osFile) int64 {
	var st syscall.Stat_t
	if err := errors.Join(f.Sync(), syscall.Fstat(int(f.Fd()), &st)); err != nil {
		t.Fatal(err)
	}
	return st.Blocks * 512
}

func TestAllocateReservesBlocks(t *testing.T) {
	const size = 3<<20 + 5
	want := make([]byte, size)
	if occupiedBytes(t, fileWith(t, want)) < size {
		t.Skip("this file system compresses zeros")
	}
	copy(want, "header")
	for name, allocate := range map[string]func(osFile, int64) error{"native": osFile.Allocate, "without fallocate": osFile.extend} {
		f := fileWith(t, []byte("header"))
		if err := errors.Join(allocate(f, size), allocate(f, 1)); err != nil {
			t.Fatal(err)
		}
		if got := occupiedBytes(t, f); got < size {
			t.Errorf("%s: the file occupies %d bytes, want %d", name, got, size)
		}
		if got, err := os.ReadFile(f.Name()); err != nil || !bytes.Equal(got, want) {
			t.Errorf("%s: got %d bytes (%v), want the header and zeros, %d in all", name, len(got), err, size)
		}
	}
}

// The limit on file sizes makes a write fail halfway. It applies to the whole process, so this test is not parallel.
func TestFailedExtendKeepsNoSpace(t *testing.T) {
	var old syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_FSIZE, &old); err != nil {
		t.Fatal(err)
	}
	if err := syscall.Setrlimit(syscall.RLIMIT_FSIZE, &syscall.Rlimit{Cur: 32 << 20, Max: old.Max}); err != nil {
		t.Fatal(err)
	}
	defer syscall.Setrlimit(syscall.RLIMIT_FSIZE, &old)
	for size, want := range map[int64]error{33 << 20: syscall.EFBIG, 1 << 62: syscall.ENOSPC} {
		f := fileWith(t, []byte("header"))
		if err := f.extend(size); !errors.Is(err, want) {
			t.Errorf("%d bytes: got %v, want %v", size, err, want)
		}
		if got, err := os.ReadFile(f.Name()); err != nil || string(got) != "header" {
			t.Errorf("%d bytes: %d remain (%v), want only the header", size, len(got), err)
		}
	}
}

package testdisk

import (
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
)

// A tree maps its file briefly after each failed read, and may do so while a test heals the disk.
func TestHealBesideShortLivedMappings(t *testing.T) {
	size := os.Getpagesize()
	file, err := os.Create(filepath.Join(t.TempDir(), "file"))
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	if _, err := file.WriteString("text"); err != nil {
		t.Fatal(err)
	}

	mapFile := func() ([]byte, error) {
		return syscall.Mmap(int(file.Fd()), 0, size, syscall.PROT_READ, syscall.MAP_SHARED)
	}
	data, err := mapFile()
	if err != nil {
		t.Fatal(err)
	}
	defer syscall.Munmap(data)

	for range 200 {
		heal := FailMappedReads(t, file.Name(), 0, 1)

		var healed atomic.Bool
		var mapper sync.WaitGroup
		mapper.Go(func() {
			for !healed.Load() {
				if brief, err := mapFile(); err == nil {
					_ = syscall.Munmap(brief)
				}
			}
		})
		heal()
		healed.Store(true)
		mapper.Wait()

		if got := string(data[:4]); got != "text" {
			t.Fatalf("the healed mapping contains %q, want \"text\"", got)
		}
	}
}

package secretkey

import (
	"crypto/rand"
	"runtime"
	"runtime/debug"
	"testing"
)

func TestNewReturnsItsMemory(t *testing.T) {
	resident := func() int64 {
		var stats runtime.MemStats
		runtime.ReadMemStats(&stats)
		return int64(stats.HeapSys - stats.HeapReleased)
	}

	debug.FreeOSMemory()
	before := resident()
	if _, err := New([]byte(rand.Text())); err != nil {
		t.Fatal(err)
	}

	const limit = 16 << 20 // half of what scrypt needs
	if kept := resident() - before; kept > limit {
		t.Errorf("the heap has grown by %d bytes, want at most %d", kept, limit)
	}
}

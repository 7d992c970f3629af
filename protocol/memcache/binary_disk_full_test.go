package memcache_test

import (
	"strings"
	"syscall"
	"testing"

	"qserver/e2e/support/faultfs"
	"qserver/protocol/memcache"
	"qserver/storage"
)

func TestBinaryFullDiskNamesCause(t *testing.T) {
	fs := faultfs.New()
	bubble(t, func(_ *memcache.Server, o *storage.Options) { o.FS, o.SegmentBytes = fs, 1<<20 }, func(t *testing.T, s *server) {
		c := s.dial()
		fs.Inject(func(op faultfs.Op) error {
			if op.Kind == faultfs.Allocate || op.Kind == faultfs.Rename {
				return syscall.ENOSPC
			}
			return nil
		})
		defer fs.Inject(nil)
		got := ""
		for i := 0; i < 100 && !strings.Contains(got, "value="); i++ {
			c.send(binaryRequest(opNames["SET"], make([]byte, 8), "q", repeat("x", 128<<10), 0, 0))
			got = readReply(c)
		}
		if want := "SET 0082 value=disk full"; got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	})
}

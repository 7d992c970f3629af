//go:build !portable

package memcache_test

import (
	"fmt"
	"testing"

	"qserver/protocol/memcache"
	"qserver/storage"
)

// A pipeline that has arrived whole needs one fsync, although the input buffer ends inside one of its bodies.
func TestPipelineSharesOneSync(t *testing.T) {
	s := start(t, tcp, func(_ *memcache.Server, o *storage.Options) { o.Sync = storage.SyncEnqueue })
	c := s.dial()
	for _, size := range []int{200, 5000} {
		n := 20_000 / size
		pipeline := repeat(fmt.Sprintf("set q 0 0 %d\r\n%s\r\n", size, repeat("x", size)), n)
		syncs := int64(0)
		for try := 0; try < 20 && syncs != 1; try++ { // TCP may split the pipeline
			c.wantOpen()
			before := s.store.Stats().Syncs
			c.do(pipeline, repeat("STORED\r\n", n))
			syncs = s.store.Stats().Syncs - before
		}
		if syncs != 1 {
			t.Errorf("%d sets of %d bytes took %d fsyncs, want 1", n, size, syncs)
		}
	}
}

package memcache_test

import (
	"fmt"
	"testing"
	"time"

	"qserver/protocol/memcache"
	"qserver/storage"
)

func TestExptimeRules(t *testing.T) {
	const inFiveSeconds = 946684805 // by the clock of a bubble
	for _, tt := range []struct {
		exptime           int64
		memcached, tycoon bool // the message is there after two seconds
	}{
		{0, true, true}, {1, false, false}, {-1, false, true}, {2592000, true, true}, {2592001, true, true}, {7776000, true, true},
		{1<<24 + 1, true, true}, {315619200, true, true}, {315619201, false, false}, {inFiveSeconds, true, true},
	} {
		for tycoon, kept := range map[bool]bool{false: tt.memcached, true: tt.tycoon} {
			t.Run(fmt.Sprintf("%d,tycoon=%v", tt.exptime, tycoon), func(t *testing.T) {
				bubble(t, func(m *memcache.Server, _ *storage.Options) { m.TycoonExptime = tycoon }, func(t *testing.T, s *server) {
					c := s.dial()
					c.do(fmt.Sprintf("set a 0 %d 1\r\nx\r\nms b 1 T%[1]d\r\ny\r\n", tt.exptime), "STORED\r\nHD\r\n")
					time.Sleep(2 * time.Second)
					want := "END\r\n"
					if kept {
						want = "VALUE a 0 1\r\nx\r\nVALUE b 0 1\r\ny\r\n" + want
					}
					c.do("get a b\r\n", want)
				})
			})
		}
	}
}

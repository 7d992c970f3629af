package memcache_test

import (
	"log/slog"
	"strings"
	"testing"

	"qserver/protocol/memcache"
	"qserver/storage"
)

func TestRejectedNoreplyIsLogged(t *testing.T) {
	var log strings.Builder
	configure := func(m *memcache.Server, _ *storage.Options) {
		m.Log, m.MaxItemSize = slog.New(slog.NewTextHandler(&log, nil)), 1
	}
	bubble(t, configure, func(t *testing.T, s *server) {
		c := s.dial()
		c.do("delete quiet noreply\r\n"+repeat("add quiet 0 0 1 noreply\r\nx\r\n", 2)+"mn\r\n", "MN\r\n")
		for range 2 {
			c = s.dial()
			c.send("set mail 0 0 2 noreply\r\nxx\r\n")
			c.wantEnd()
		}
	})
	if got := log.String(); strings.Count(got, "noreply") != 1 || !strings.Contains(got, `queue=mail response="SERVER_ERROR object too large for cache"`) {
		t.Errorf("got %q, want one warning about mail", got)
	}
}

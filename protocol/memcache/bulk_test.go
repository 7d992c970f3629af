package memcache_test

import (
	"fmt"
	"testing"
)

func TestNoJobOfABulkOvertakesARefusedOne(t *testing.T) {
	for _, option := range []string{"group", "key"} {
		bubble(t, nil, func(t *testing.T, s *server) {
			c := s.dial()
			put := func(queue, name, flag, want string) {
				t.Helper()
				c.do(fmt.Sprintf("ms %s/%s=%s 1 %s\r\nx\r\n", queue, option, name, flag), want+"\r\n")
			}
			s.Store.SetFollowersFull(true)
			put("q", "a", "Pbulk=1", "SERVER_ERROR out of memory storing object (disk full)")
			put("q", "b", "Pproxy", "SERVER_ERROR out of memory storing object (disk full)")
			s.Store.SetFollowersFull(false)
			put("q", "a", "Pbulk=1", "SERVER_ERROR out of memory storing object (disk full)")
			put("q", "b", "Pproxy", "HD")
			put("q", "b", "Pbulk=1", "HD")
			put("other", "a", "Pbulk=1", "HD")
			put("q", "a", "Pbulk=2", "HD")

			s.set("q", "max_items=1")
			put("q", "c", "Pbulk=2", "NS")
			s.set("q", "max_items=100")
			put("q", "c", "Pbulk=2", "NS")
			put("q", "a", "Pbulk=2", "HD")
		})
	}
}

func TestTakenKeyDoesNotStopABulk(t *testing.T) {
	bubble(t, nil, func(t *testing.T, s *server) {
		add := func(key string) string { return "ms q/group=g/key=" + key + " 1 ME Pbulk=1\r\nx\r\n" }
		s.dial().do(add("a")+add("a")+add("b"), "HD\r\nEX\r\nHD\r\n")
	})
}

func TestCountsReportBlockedMessages(t *testing.T) {
	bubble(t, nil, func(t *testing.T, s *server) {
		c := s.dial()
		c.do(repeat("ms q/group=g/group_limit=1 1\r\nx\r\n", 2), "HD\r\nHD\r\n")
		c.do("me q\r\n", "ME q ready=2 reserved=0 delayed=0 dead=0 age_ms=0\r\n")
		c.do("mg q v\r\n", "VA 1\r\nx\r\n")
		c.do("me q\r\n", "ME q ready=1 reserved=1 delayed=0 dead=0 age_ms=0 blocked=1\r\n")
	})
}

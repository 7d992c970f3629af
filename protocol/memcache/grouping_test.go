package memcache_test

import (
	"strings"
	"testing"

	"qserver/access"
	"qserver/protocol/memcache"
	"qserver/storage"
)

func TestInfoTellsWhetherALimitAwaitsTheOutcome(t *testing.T) {
	bubble(t, nil, func(t *testing.T, s *server) {
		s.set("capped", "max_reserved=2")
		for _, row := range []struct {
			queue   string
			options []string // of each message
			want    []bool   // of each delivery
		}{
			{"plain", []string{""}, []bool{false}},
			{"capped", []string{"", "", ""}, []bool{false, true}},
			{"unlimited", []string{"/group=a"}, []bool{false}},
			{"ordered", []string{"/group=a/group_limit=ordered", "/group=a/group_limit=ordered"}, []bool{true}},
			{"two", []string{"/group=a/group_limit=1", "/group=b/group_limit=1"}, []bool{false, true}},
		} {
			c := s.dial()
			for _, options := range row.options {
				c.do("set "+row.queue+options+" 0 0 1\r\nx\r\n", "STORED\r\n")
			}
			for i, want := range row.want {
				c.do("mg "+row.queue+" v Llease=30\r\n", "VA 1\r\nx\r\n")
				c.send("mg " + row.queue + "/info v\r\n")
				c.line()
				if info := c.line(); strings.Contains(info, `"at_limit":true`) != want {
					t.Errorf("%s, delivery %d: got %s, want at_limit to be %v", row.queue, i+1, info, want)
				}
			}
		}
	})
}

// Permissions apply to the queue's name, whatever the options say. A job key can be looked up with put or see.
func TestRightsOfJobKeys(t *testing.T) {
	users := newAccounts()
	users.allow("user", "put=mail.* see=thumbs take=pay")
	bubble(t, func(s *memcache.Server, _ *storage.Options) { s.Accounts = users }, func(t *testing.T, s *server) {
		deny := func(queue string) string { return "CLIENT_ERROR " + refused(access.Put, "queue "+queue) + "\r\n" }
		c := s.dial()
		c.do(loginLine("user", "pass")+"set mail.in/group=pay/key=pay 0 0 1\r\na\r\n", "STORED\r\nSTORED\r\n")
		c.do("set pay/group=mail.in/key=mail.in 0 0 1\r\na\r\n", deny("pay"))
		c.do("get mail.in/key=k/info thumbs/key=k/info\r\n", "END\r\n")
		c.do("get pay/key=k/info\r\nmg pay v Lkey=k,info\r\n", deny("pay")+deny("pay"))
		c.do("delete thumbs/key=k\r\ndelete pay/key=k\r\n", deny("thumbs")+deny("pay"))
		c.do("delete mail.in/key=pay\r\n", "DELETED\r\n")
	})
}

// A client that takes a refused add for a duplicate must not drop its job because the queue is full.
func TestTakenKeyDiffersFromFullQueue(t *testing.T) {
	bubble(t, nil, func(t *testing.T, s *server) {
		s.set("q", "max_items=1")
		s.dial().do("ms q 1 ME Lkey=a\r\nx\r\nms q 1 ME Lkey=a O7\r\nx\r\nms q 1 ME Lkey=b\r\nx\r\n", "HD\r\nEX O7\r\nNS\r\n")
	})
}

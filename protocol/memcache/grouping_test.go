package memcache_test

import (
	"testing"

	"qserver/access"
	"qserver/protocol/memcache"
	"qserver/storage"
	"qserver/storage/queue"
)

func TestGroupsAndKeysNeedFormat4(t *testing.T) {
	bubble(t, func(_ *memcache.Server, o *storage.Options) { o.MaxFormat = queue.Format3 }, func(t *testing.T, s *server) {
		const why = " is not available until all servers are upgraded: it needs data format 4; qserver status shows what holds the format back, such as -max-format\r\n"
		c := s.dial()
		c.do("set q/group=g 0 0 1\r\nx\r\n", "CLIENT_ERROR group"+why)
		c.do("ms q 1 ME q Lkey=k\r\nx\r\n", "CLIENT_ERROR key"+why)
		c.do("replace q/key=k 0 0 1\r\nx\r\n", "CLIENT_ERROR key"+why)
		c.do("delete q/key=k\r\n", "CLIENT_ERROR key"+why)
		c.do("get q/key=k/info\r\n", "CLIENT_ERROR key"+why)
		c.send("set q/group=g 0 0 1 noreply\r\nx\r\n")
		c.wantEnd()
		s.dial().do("get q\r\n", "END\r\n")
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

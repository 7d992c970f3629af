package memcache_test

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"qserver/protocol/memcache"
	"qserver/storage"
)

func TestCancelBatchInPart(t *testing.T) {
	users := newAccounts()
	users.allow("user", "put=r take=mine")
	configure := func(s *memcache.Server, _ *storage.Options) { s.Accounts = users }

	bubble(t, configure, func(t *testing.T, s *server) {
		other := s.dial()
		other.do(loginLine("other", users.users["other"])+"add r/callback=b 0 0 1\r\nx\r\nset mine/join=r:b 0 0 1\r\nx\r\n",
			repeat("STORED\r\n", 3))
		var forbidden []string
		for i := range 8 {
			forbidden = append(forbidden, fmt.Sprintf("%060d", i))
			other.do("set "+forbidden[i]+"/join=r:b 0 0 1\r\nx\r\n", "STORED\r\n")
		}

		c := s.dial()
		c.do(loginLine("user", "pass")+"delete r/callback=b/cancel\r\n", "STORED\r\n"+
			"CLIENT_ERROR batch canceled in part: user user lacks the right put, take or maintain for the members in "+
			strings.Join(forbidden[:5], ", ")+" and 3 more\r\n")
		synctest.Wait()
		if mine, spared := s.queue("mine").Items, s.queue(forbidden[0]).Items; mine != 0 || spared != 1 {
			t.Errorf("%d members are in the user's queue and %d in another, want 0 and 1", mine, spared)
		}

		c.do("set r/join=b 0 0 1\r\ny\r\n",
			"CLIENT_ERROR batch aborted: its callback will report a failure, and no job can join because it was canceled\r\n")
		c.send("set r/join=b 0 0 1 noreply\r\nx\r\n")
		c.wantEnd()

		other.do("delete r/callback=b/cancel\r\nget r/t=1h\r\n", "DELETED\r\nVALUE r/t=1h 0 1\r\nx\r\nEND\r\n")
	})
}

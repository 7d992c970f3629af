package memcache_test

import (
	"testing"

	"qserver/access"
	"qserver/protocol/memcache"
	"qserver/storage"
	"qserver/storage/settings"
)

func TestQueueListFollowsEachQueuesSettings(t *testing.T) {
	bubble(t, nil, func(t *testing.T, s *server) {
		pause := func(on bool) {
			s.change("a", func(v *settings.Values) error {
				v.Has, v.Pause = v.Has|settings.HasPause, settings.Pause{Reserve: on}
				return nil
			})
		}
		pause(true)
		s.set("b", "rate=1/10s", "lease=10m")
		s.set("c", "max_reserved=1", "backoff=fixed:250ms")
		c := s.dial()
		c.do("ms a 1\r\na\r\n"+repeat("ms b 1\r\nb\r\n", 2)+"ms c 1\r\nc\r\n", repeat("HD\r\n", 4))
		const get = "mg a/or=b/or=c/t=1m v t\r\n"
		c.do(get+get, "VA 1 t600\r\nb\r\nVA 1 t-1\r\nc\r\n")
		c.do("ms c/fail 1\r\ne\r\n"+get, "HD\r\n")
		sleep(0.249)
		c.wantNothing()
		sleep(0.002)
		c.want("VA 1 t-1\r\nc\r\n")
		c = s.dial() // the first connection keeps its job, which another get would fail
		c.do("ms c 1\r\nc\r\n"+get, "HD\r\n")
		sleep(9)
		c.wantNothing()
		pause(false)
		c.want("VA 1 t-1\r\na\r\n")
		c.send(get)
		sleep(0.8)
		c.want("VA 1 t600\r\nb\r\n")
	})
}

func TestEveryNamedQueueNeedsThePermission(t *testing.T) {
	users := newAccounts()
	users.allow("user", "put=* take,count=a,b")
	bubble(t, func(s *memcache.Server, _ *storage.Options) { s.Accounts = users }, func(t *testing.T, s *server) {
		c := s.dial()
		c.do(loginLine("user", "pass")+"ms a 1\r\na\r\nms b 1\r\nb\r\n", "STORED\r\nHD\r\nHD\r\n")
		for _, command := range []string{"get a/or=c", "mg a v Lor={c}", "get a/or=c/info", "delete a/or=c/id=1", "touch a/or=c/id=1 5"} {
			c.do(command+"\r\n", "CLIENT_ERROR "+refused(access.Take, "queue c")+"\r\n")
		}
		c.do("stats queues a c\r\n", "CLIENT_ERROR "+refused(access.Count, "queue c")+"\r\n")
		if got := c.stats("queues a"); got["queue_a_ready"] != "1" || got["queue_b_ready"] != "" {
			t.Errorf("stats queues a: got %v", got)
		}
	})
}

package memcache_test

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"qserver/protocol/memcache"
	"qserver/storage"
)

func TestLoginWithoutUsers(t *testing.T) {
	const stored, refused = "STORED", "CLIENT_ERROR this server has no users"
	for _, tt := range []struct {
		name, key, body, reply string
	}{
		{"login", "login", "shop secret", refused},
		{"auth", "auth", `ann@example.com a "long" {secret}`, refused},
		{"Folsom", "ASCII_AUTH", "shop secret", refused},
		{"another queue", "mail", "shop secret", stored},
		{"an option", "login/pri=1024", "ann 192.0.2.1", stored},
		{"one word", "login", "ann", stored},
		{"JSON", "login", `{ "user": "ann" }`, stored},
		{"JSON array", "auth", `[1, 2]`, stored},
		{"serialized", "auth", `s:7:"ann bob";`, stored},
		{"several lines", "auth", "Dear Ann,\nwelcome", stored},
	} {
		for _, node := range []string{"leader", "follower"} {
			t.Run(tt.name+"/"+node, func(t *testing.T) {
				clusterBubble(t, func(*memcache.Server, *storage.Options) {}, func(t *testing.T, leader, follower *server) {
					c := map[string]*server{"leader": leader, "follower": follower}[node].dial()
					for range 2 { // a library may try again
						c.send(fmt.Sprintf("set %s 0 0 %d\r\n%s\r\n", tt.key, len(tt.body), tt.body))
						if got := c.line(); !strings.HasPrefix(got, tt.reply) {
							t.Errorf("got %q, want %q", got, tt.reply)
						}
					}

					name, _, _ := strings.Cut(tt.key, "/")
					if got, want := leader.queue(name).Ready, map[string]int64{stored: 2}[tt.reply]; got != want {
						t.Errorf("%d jobs were stored, want %d", got, want)
					}
				})
			})
		}
	}
}

func TestQueueNamedLoginWithWorker(t *testing.T) {
	clusterBubble(t, func(*memcache.Server, *storage.Options) {}, func(t *testing.T, s, _ *server) {
		const job = "set login 0 0 7\r\nann bob\r\n"
		producer, worker := s.dial(), s.dial()

		producer.do("set login 0 0 3\r\nann\r\n", "STORED\r\n")
		worker.do("get login\r\n", "VALUE login 0 3\r\nann\r\nEND\r\n")
		producer.do(job, "STORED\r\n") // it runs its first job

		worker.do("delete login\r\n", "DELETED\r\n")
		producer.do(job, "STORED\r\n")
	})
}

func TestQueueNamedAuthBeforeItsFirstJob(t *testing.T) {
	const job = "set auth 0 0 9\r\nverify 42\r\n"
	t.Run("waiter", func(t *testing.T) {
		bubble(t, nil, func(t *testing.T, s *server) {
			s.dial().send("get auth/t=3000\r\n")
			synctest.Wait()
			s.dial().do(job, "STORED\r\n")
		})
	})
	t.Run("setting", func(t *testing.T) {
		bubble(t, nil, func(t *testing.T, s *server) {
			s.set("auth", "priority=1024")
			s.dial().do(job, "STORED\r\n")
		})
	})
}

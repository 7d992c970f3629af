package memcache_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"qserver/protocol/memcache"
	"qserver/storage"
)

func TestRepeatedLogin(t *testing.T) {
	const stored, refused = "STORED", "CLIENT_ERROR already logged in"
	for _, tt := range []struct {
		name      string
		key, body string // sent twice
		reply     string
		jobs      int64
		checks    int // of a password, after the first login
	}{
		{"same login", "q", "user pass", stored, 0, 0},
		{"new password", "auth", "user new", stored, 0, 2},
		{"another user", "login", "other word", refused, 0, 2},
		{"job like a login", "q", "user word", stored, 2, 0},
		{"job in the queue login", "login", "ann 192.0.2.1", stored, 2, 0},
		{"job about a user in the queue login", "login", "other 192.0.2.1", stored, 2, 1},
		{"job about the own user in the queue auth", "auth", "user 192.0.2.1", stored, 2, 1},
	} {
		for _, node := range []string{"leader", "follower"} {
			t.Run(tt.name+"/"+node, func(t *testing.T) {
				users := newAccounts()
				configure := func(s *memcache.Server, _ *storage.Options) { s.Accounts = users }
				clusterBubble(t, configure, func(t *testing.T, s, follower *server) {
					if node == "follower" {
						s = follower
					}
					c := s.dial()
					c.do(loginLine("user", "pass"), "STORED\r\n")

					users.mu.Lock()
					users.users = map[string]string{"user": "new", "other": "word"}
					users.mu.Unlock()

					for range 2 {
						c.send(fmt.Sprintf("set %s 0 0 %d\r\n%s\r\n", tt.key, len(tt.body), tt.body))
						sleep(0.4) // less than some clients' timeout
						if got := c.line(); !strings.HasPrefix(got, tt.reply) {
							t.Errorf("got %q, want %q", got, tt.reply)
						}
					}

					if got := s.queue(tt.key).Ready; got != tt.jobs {
						t.Errorf("%d jobs were stored, want %d", got, tt.jobs)
					}
					if got := users.checked() - 1; got != tt.checks {
						t.Errorf("%d passwords were checked, want %d", got, tt.checks)
					}
					c.do("set next 0 0 1\r\na\r\n", "STORED\r\n")
				})
			})
		}
	}
}

// After a failover, so many clients log in that each check takes long.
func TestRepeatedLoginWithSlowCheck(t *testing.T) {
	users := newAccounts()
	users.cost = time.Second
	configure := func(s *memcache.Server, _ *storage.Options) { s.Accounts = users }
	clusterBubble(t, configure, func(t *testing.T, s, _ *server) {
		users.users["other"] = "word"
		c := s.dial()
		c.send(loginLine("user", "pass"))
		sleep(2)
		c.do("", "STORED\r\n")

		c.send("set login 0 0 10\r\nother word\r\n")
		sleep(2)
		if got, want := c.line(), "CLIENT_ERROR already logged in"; !strings.HasPrefix(got, want) {
			t.Errorf("a second user's login got %q, want %q", got, want)
		}
	})
}

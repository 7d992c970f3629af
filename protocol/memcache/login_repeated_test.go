package memcache_test

import (
	"fmt"
	"strings"
	"testing"

	"qserver/access"
	"qserver/protocol/memcache"
	"qserver/storage"
)

// tokenAccounts accepts the token "token-NAME" for each user.
type tokenAccounts struct{ *accounts }

func (a tokenAccounts) Token(token string) (access.User, bool) {
	name, ok := strings.CutPrefix(token, "token-")
	return access.User{Name: name}, ok
}

func TestRepeatedLogin(t *testing.T) {
	const stored, refused = "STORED", "CLIENT_ERROR already logged in"
	for _, tt := range []struct {
		name      string
		forwarded bool
		key, body string
		reply     string
		jobs      int64
		checks    int // of a password, after the first login
	}{
		{"same login", false, "q", "user pass", stored, 0, 0},
		{"same login, forwarded", true, "login", "user pass", stored, 0, 1},
		{"token, forwarded", true, "q", "user token-user", stored, 0, 0},
		{"wrong password", false, "auth", "user old", refused, 0, 1},
		{"another user", true, "login", "other word", refused, 0, 0},
		{"job like a login", false, "q", "user word", stored, 1, 0},
		{"job in the queue login", false, "login", "ann 192.0.2.1", stored, 1, 0},
	} {
		t.Run(tt.name, func(t *testing.T) {
			users := newAccounts()
			configure := func(s *memcache.Server, _ *storage.Options) { s.Accounts = tokenAccounts{users} }
			clusterBubble(t, configure, func(t *testing.T, s, follower *server) {
				if tt.forwarded {
					s = follower
				}
				c := s.dial()
				c.do(loginLine("user", "pass"), "STORED\r\n")

				c.send(fmt.Sprintf("set %s 0 0 %d\r\n%s\r\n", tt.key, len(tt.body), tt.body))
				sleep(1)
				if got := c.line(); !strings.HasPrefix(got, tt.reply) {
					t.Errorf("got %q, want %q", got, tt.reply)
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

// What was taken for a login may have been a job, whose producer does not read the error.
func TestRefusedQuietLoginIsReported(t *testing.T) {
	bubble(t, func(s *memcache.Server, _ *storage.Options) { s.Accounts = newAccounts() }, func(t *testing.T, s *server) {
		c := s.dial()
		c.do(loginLine("user", "pass")+"set login 0 0 10 noreply\r\nother word\r\nget login\r\n", "STORED\r\nEND\r\n")
		if got := s.store.Stats().QuietRefused; got != 1 {
			t.Errorf("%d jobs are reported as lost, want 1", got)
		}
	})
}

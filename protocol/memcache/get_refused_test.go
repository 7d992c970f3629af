package memcache_test

import (
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"

	"qserver/protocol/memcache"
	"qserver/storage"
)

func TestRefusedGetsAreLoggedOnceAMinute(t *testing.T) {
	servers := map[string]func(*memcache.Server, *storage.Options){ // by the reason in the log
		"master.test:1978":  func(_ *memcache.Server, o *storage.Options) { o.Master = "master.test:1978" },
		"has not logged in": func(m *memcache.Server, _ *storage.Options) { m.Accounts = newAccounts() },
	}
	const binaryGet = 0
	for reason, refuse := range servers {
		for command, want := range map[string]int{
			"get mail\r\n":        2,
			"gets mail/t=500\r\n": 2,
			"gat 60 mail\r\n":     2,
			"mg mail v\r\n":       2,
			"delete mail\r\n":     0,

			binaryRequest(binaryGet, nil, "mail", "", 0, 0): 2,
		} {
			var log strings.Builder
			configure := func(m *memcache.Server, o *storage.Options) {
				m.Log = slog.New(slog.NewTextHandler(&log, nil))
				refuse(m, o)
			}
			bubble(t, configure, func(_ *testing.T, s *server) {
				for range 4 {
					c := s.dial()
					c.send(command)
					synctest.Wait()
					c.close()
					sleep(25)
				}
			})
			if got := log.String(); countGetWarnings(got, "") != want || countGetWarnings(got, reason) != want {
				t.Errorf("%q: got the log %q, want %d warnings with %q", command, got, want, reason)
			}
		}
	}
}

// countGetWarnings counts the warnings in log that concern a refused get and contain reason.
func countGetWarnings(log, reason string) (count int) {
	for line := range strings.Lines(log) {
		if strings.Contains(line, "refused a get") && strings.Contains(line, reason) {
			count++
		}
	}
	return count
}

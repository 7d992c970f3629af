package memcache_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"qserver/protocol/memcache"
)

// TestEveryVerbAndOption tries each option on each verb: it is taken where the table of options says so, and refused by the one
// line for that elsewhere, with the body swallowed and nothing reserved.
func TestEveryVerbAndOption(t *testing.T) {
	options := strings.Fields("t=1 open close abort peek close/open lease=5 n=tag batch=2 delay=5 pri=3 dedup=K id=7 release=0 backoff=5 bury kick fail info trace=T bogus bogus=1")
	get := strings.Fields("t=1 open close abort peek close/open lease=5 n=tag batch=2 info")
	add := strings.Fields("lease=5 delay=5 pri=3 dedup=K trace=T")
	for _, tt := range []struct {
		verb, line string // %s is the key
		takes      []string
	}{
		{"set", "set %s 0 0 7\r\nversion\r\n", append(add, "fail")},
		{"add", "add %s 0 0 7\r\nversion\r\n", add},
		{"replace", "replace %s 0 0 7\r\nversion\r\n", nil},
		{"cas", "cas %s 0 0 7 5\r\nversion\r\n", nil},
		{"append", "append %s 0 0 7\r\nversion\r\n", nil},
		{"prepend", "prepend %s 0 0 7\r\nversion\r\n", nil},
		{"get", "get none %s\r\n", get},
		{"gets", "gets %s\r\n", get},
		{"gat", "gat 60 %s\r\n", get},
		{"gats", "gats 60 %s none\r\n", get},
		{"delete", "delete %s\r\n", []string{"id=7", "n=tag", "release=0", "backoff=5", "bury"}},
		{"touch", "touch %s 60\r\n", []string{"id=7", "n=tag"}},
		{"incr", "incr %s 1\r\n", []string{"kick"}},
		{"decr", "decr %s 1\r\n", nil},
	} {
		t.Run(tt.verb, func(t *testing.T) {
			bubble(t, nil, func(t *testing.T, s *server) {
				const refused = "CLIENT_ERROR unknown queue option (see -key-options)"
				for i, option := range options {
					c := s.dial()
					c.do("set q 0 0 1\r\nx\r\n", "STORED\r\n")
					c.send(fmt.Sprintf(tt.line, "q/"+option))
					got, want := c.line(), slices.Contains(tt.takes, option)
					if strings.HasPrefix(got, refused) == want || strings.Contains(got, "ERROR") && want {
						t.Errorf("%s: got %q, want taken %v", option, got, want)
					}
					if !want {
						c.wantOpen()
						if q := s.queue("q"); q.Reserved != 0 {
							t.Errorf("%s: refused, and %d messages reserved", option, q.Reserved)
						}
						c.do(strings.Replace(fmt.Sprintf(tt.line, "q/"+option), "\r\n", " noreply\r\n", 1), noreplyAnswer(tt.verb, got))
						if slices.Contains([]string{"set", "add", "replace", "append", "prepend"}, tt.verb) {
							c.wantEnd() // a quiet enqueue was refused
						} else {
							c.wantOpen()
						}
					}
					c.nc.Close()
					if _, err := s.store.PurgeAll(); err != nil {
						t.Fatal(i, err)
					}
				}
			})
		})
	}
}

// noreplyAnswer is what a refused command with noreply gets: nothing, but from a get, to which the word is a key.
func noreplyAnswer(verb, refused string) string {
	if strings.HasPrefix(verb, "g") {
		return refused + "\r\n"
	}
	return ""
}

func TestNumericVersion(t *testing.T) {
	for _, tt := range []struct{ version, want string }{
		{"1.2.3", "1.2.3"}, {"255.255.255", "255.255.255"}, {"1.0.0-rc1", "1.0.0"}, {"1.2.3.4", "1.2.3"}, {"2.10.7+dirty", "2.10.7"},
		{"", "1.0.0"}, {"devel", "1.0.0"}, {"0.1.2", "1.0.0"}, {"256.0.0", "1.0.0"}, {"1.2", "1.0.0"}, {"v1.2.3", "1.0.0"}, {"1..2", "1.0.0"},
	} {
		if got := memcache.NumericVersion(tt.version); got != tt.want {
			t.Errorf("%q: got %s, want %s", tt.version, got, tt.want)
		}
	}
}

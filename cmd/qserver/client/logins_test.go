package client

import (
	"encoding/json"
	"regexp"
	"testing"
)

func TestLogins(t *testing.T) {
	const (
		users = `{"users": [{"user": "idle"}, {"user": "php", "last_login_ms": 1, "last_use_ms": 1750000000000},
			{"user": "worker", "open": 8, "last_login_ms": 1, "from": "web1:9"}]}`
		incomplete = `{"users": [{"user": "idle"}], "missing": [{"server": "q2:1", "reason": "no response"}]}`
	)
	for _, tt := range []struct{ response, flag, want string }{
		{users, "-json=false", `idle +not seen .*\nphp +2025-06-.*\nworker +now \(8 open\) .* web1:9 .*\n$`},
		{incomplete, "-json=false", `idle .*\nexit code 1: the list is incomplete.*\n  q2:1: no response`},
		{incomplete, "-json", `^{"users":.*}\nexit code 1: the list is incomplete`},
	} {
		answers := map[string]json.RawMessage{"GET /api/v1/logins": json.RawMessage(tt.response)}
		if got := runWithAnswers(t, answers, "logins", tt.flag); !regexp.MustCompile(tt.want).MatchString(got) {
			t.Errorf("logins %s with the response %s: got %q, want %q", tt.flag, tt.response, got, tt.want)
		}
	}
}

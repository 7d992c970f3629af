package admin_test

import (
	"net/url"
	"strings"
	"testing"

	"qserver/admin"
)

// TestUnescapedSlashes reads queues whose names contain slashes. Other endpoints take precedence.
func TestUnescapedSlashes(t *testing.T) {
	s := &admin.Server{Accounts: users{"boss": "all=*", "ann": "all=a"}}
	s.Attach(openStore(t))
	defer s.Close()
	for _, name := range []string{"a", "a/b", "a//b/../c", "a/settings"} {
		if w := as(t, s, "boss", "POST /api/v1/queues/"+url.PathEscape(name)+"/messages", `{"body":"x"}`); w.Code != 200 {
			t.Fatalf("enqueue to %s: got %d %s, want 200", name, w.Code, w.Body)
		}
	}
	for _, tt := range []struct {
		user, request string
		status        int
		contains      string
	}{
		{"boss", "GET /api/v1/queues/a/b", 200, `"name":"a/b"`},
		{"boss", "GET /api/v1/queues/a//b%2F../c", 200, `"name":"a//b/../c"`},
		{"boss", "GET /api/v1/queues/a/settings", 200, `"lease"`},
		{"boss", "GET /api/v1/queues/a%2Fsettings", 200, `"name":"a/settings"`},
		{"boss", "GET /api/v1/queues/a/pause", 405, "POST"},
		{"boss", "GET /api/v1/queues/a/b/messages", 404, "%2F"},
		{"boss", "POST /api/v1/queues/a/b/pause", 404, "%2F"},
		{"boss", "GET /api/v1/queue/b?name=a", 404, "no such endpoint"},
		{"ann", "GET /api/v1/queues/a/b", 403, "queue a/b"},
	} {
		if w := as(t, s, tt.user, tt.request, ""); w.Code != tt.status || !strings.Contains(w.Body.String(), tt.contains) {
			t.Errorf("%s as %s: got %d %s, want %d with %s", tt.request, tt.user, w.Code, w.Body, tt.status, tt.contains)
		}
	}
}

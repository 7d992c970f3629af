package remote

import (
	"testing"

	"qserver/cmd/qserver/cli"
)

func TestURLs(t *testing.T) {
	for _, tt := range []struct {
		url, address, prefix string
		tls                  bool
	}{
		{"https://q.example/", "q.example:1978", "", true},
		{"https://q.example/ops/q/#/queues", "q.example:443", "/ops/q", true},
		{"http://q.example/a%20b", "q.example:80", "/a%20b", false},
		{"HTTP://[::1]:8080/q", "[::1]:8080", "/q", false},
	} {
		listed := NewServer(cli.NewFlags("queues"), nil)
		if err := listed.applySavedEntry("servers", []string{tt.url}); err != nil {
			t.Fatal(err)
		}
		for _, r := range []*Server{listed, NewServer(cli.NewFlags("queues"), []string{"QSERVER_ADMIN=" + tt.url})} {
			if c, err := r.Port(""); err != nil || c.Address != tt.address || c.Prefix != tt.prefix || (c.TLS != nil) != tt.tls {
				t.Errorf("got %+v, %v, want %+v", c, err, tt)
			}
		}
	}
}

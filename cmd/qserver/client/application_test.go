package client

import (
	"strings"
	"testing"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
)

func TestFollowURL(t *testing.T) {
	for _, tt := range []struct{ url, environ, args, want string }{
		{"qserver://q1,[::1]?prefix=shop.", "", "", "q1:1978 [::1]:1978 shop."},
		{"qservers://ann:p%40ss@q1", "", "", "q1:1978 TLS Basic YW5uOnBAc3M="},
		{"qserver://ann:x@q1", "QSERVER_TOKEN=t", "", "q1:1978 Bearer t"},
		{"qserver://q1:21211,q2:21211?prefix=shop.", "QSERVER_ADMIN=:2978", "", "q1:2978 q2:2978 shop."},
		{"qservers://q1", "QSERVER_ADMIN=http://0.0.0.0:2978", "", "q1:2978"},
		{"/run/qserver.sock", "QSERVER_ADMIN=:2978", "", "127.0.0.1:2978"},
		{"/run/qserver.sock", "", "", "unknown for /run/qserver.sock"},
		{"qserver://q1,q2:21211", "", "", "unknown for q2:21211"},

		// Another server gets nothing from the URL, which then need not even be valid.
		{"qservers://ann:x@q1?prefix=shop.", "QSERVER_ADMIN=q2:1978", "", "q2:1978"},
		{"qservers://ann:x@q1?prefix=shop.", "", "-admin :2978", "127.0.0.1:2978"},
		{"redis://q1", "QSERVER_ADMIN=q2:1978", "", "q2:1978"},
	} {
		flags := cli.NewFlags("queues")
		server := remote.NewQueueServer(flags, append(strings.Fields(tt.environ), "QSERVER_URL="+tt.url))
		if _, err := cli.Parse(flags, strings.Fields(tt.args)); err != nil {
			t.Fatal(err)
		}
		if err := server.FollowURL(parseApplication); err != nil {
			t.Fatal(err)
		}

		nodes, err := server.Nodes()
		if err != nil {
			if !strings.Contains(err.Error(), tt.want) {
				t.Errorf("%+v: got %v", tt, err)
			}
			continue
		}

		var got string
		for _, node := range nodes {
			got += node.Address + " "
		}
		if nodes[0].TLS != nil {
			got += "TLS "
		}
		if got = strings.TrimSpace(got + nodes[0].Login + server.Prefix()); got != tt.want {
			t.Errorf("%+v: got %q", tt, got)
		}
	}
}

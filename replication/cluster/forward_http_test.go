package cluster

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// The leader gets a request as it was sent: what a path or a query means must not change on the way, nor which
// permissions it needs.
func TestHandOn(t *testing.T) {
	n := &Node{}
	n.server.API = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		fmt.Fprintf(w, "%s %s %s%s%s", r.Method, r.RequestURI, body, r.Header.Get("Authorization"), r.Header.Get("Origin"))
	})
	leader := httptest.NewTLSServer(n.handler())
	defer leader.Close()
	follower := httptest.NewServer(forwardTo(leader.Client().Transport, leader.Listener.Addr().String()))
	defer follower.Close()
	for _, tt := range []struct{ method, target string }{
		{"GET", "/api/v1/queues"}, {"GET", "/api/v1/queues/a%2Fb"}, {"GET", "/api/v1/queues/a//b"}, {"GET", "/api/v1/queues/.."}, {"GET", "/api/v1/queues/%2E%2E/settings"},
		{"POST", "/api/v1/../../cluster/v1/change"}, {"POST", "/api/v1/%2e%2e/%2e%2e/cluster/v1/change"}, {"GET", "/api/v1/queues/q/%6Dessages"},
		{"DELETE", "/api/v1/actions/1?a=1;b=%zz&c"}, {"GET", "/api/v1/queue?name=a+b%20c&&"}, {"POST", "/rpc/clear?DB=0"},
	} {
		nc, err := net.Dial("tcp", follower.Listener.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		fmt.Fprintf(nc, "%s %s HTTP/1.1\r\nHost: localhost\r\nAuthorization: secret\r\nOrigin: here\r\nContent-Length: 4\r\n\r\nbody", tt.method, tt.target)
		r, err := http.ReadResponse(bufio.NewReader(nc), nil)
		if err != nil {
			t.Fatal(err)
		}
		got, _ := io.ReadAll(r.Body)
		nc.Close()
		if want := tt.method + " " + tt.target + " bodyhere"; r.StatusCode != 200 || string(got) != want {
			t.Errorf("got %d %q, want %q", r.StatusCode, got, want)
		}
	}
	leader.Close()
	for path, want := range map[string]string{"/rpc/status": "ERROR\tthe leader is not responding", "/api/v1/queues": `{"error":"the leader is not responding`} {
		r, err := http.Get(follower.URL + path)
		if err != nil {
			t.Fatal(err)
		}
		got, _ := io.ReadAll(r.Body)
		r.Body.Close()
		if r.StatusCode != http.StatusBadGateway || !strings.HasPrefix(string(got), want) {
			t.Errorf("without a leader: got %d %q, want %q", r.StatusCode, got, want)
		}
	}
}

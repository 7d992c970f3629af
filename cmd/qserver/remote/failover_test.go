package remote

import (
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"qserver/cmd/qserver/cli"
)

// fakeNode starts a node whose /readyz responds with readyStatus, and whose other endpoints use handler. It returns
// the node's address, and the count of those other requests.
func fakeNode(t *testing.T, readyStatus int, handler http.HandlerFunc) (string, *atomic.Int32) {
	requests := new(atomic.Int32)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/readyz" {
			w.WriteHeader(readyStatus)
			return
		}
		if r.URL.Path == releaseProbe {
			w.WriteHeader(http.StatusMethodNotAllowed)
			return
		}
		requests.Add(1)
		handler(w, r)
	}))
	t.Cleanup(server.Close)
	return server.Listener.Addr().String(), requests
}

func respond(status int, body string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(status)
		io.WriteString(w, body)
	}
}

func hangUp(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }

// frozenNode returns an address at which the kernel accepts connections that nobody serves.
func frozenNode(t *testing.T) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })
	return listener.Addr().String()
}

// stoppedNode returns an address that refuses connections. An open connection holds its port, so no other test gets it.
func stoppedNode(t *testing.T) string {
	conn, err := net.Dial("tcp", frozenNode(t))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return conn.LocalAddr().String()
}

func serverList(addresses ...string) *Server {
	return NewServer(cli.NewFlags("test"), []string{"QSERVER_ADMIN=" + strings.Join(addresses, ","), "QSERVER_TOKEN=x"})
}

func TestRequestIsRepeatedOnlyIfSafe(t *testing.T) {
	const read, change, backup = "GET /api/v1/queues", "POST /api/v1/marks", "POST /api/v1/backup"
	for _, tt := range []struct {
		name, request string
		first         http.HandlerFunc
		wantCode      int // 0 means that the second node serves the request
	}{
		{"outdated users", change, respond(401, `{"error":"wrong password","code":"unauthenticated","applied":"no"}`), 0},
		{"recovering", change, respond(503, `{"error":"recovery","code":"recovering","applied":"no"}`), 0},
		{"slave", change, respond(421, `{"error":"read-only","code":"wrong_server","applied":"no"}`), 0},
		{"deposed", change, respond(421, `{"error":"read-only","code":"wrong_server","applied":"unknown"}`), cli.ExitUnavailable},
		{"partly stored", change, respond(421, `{"error":"read-only","code":"wrong_server","applied":"partly","ids":[1]}`), cli.ExitNotDone},
		{"unknown outcome", change, respond(503, `{"error":"no leader","code":"no_leader","applied":"unknown"}`), cli.ExitUnavailable},
		{"change without a leader's response", change, respond(502, `{"error":"not responding"}`), cli.ExitUnavailable},
		{"backup without a leader's response", backup, respond(502, `{"error":"not responding"}`), 0},
		{"change without a response", change, hangUp, cli.ExitUnavailable},
		{"read without a response", read, hangUp, 0},
		{"no such queue", read, respond(404, `{"error":"not found"}`), cli.ExitNotDone},
	} {
		t.Run(tt.name, func(t *testing.T) {
			first, _ := fakeNode(t, 200, tt.first)
			second, requests := fakeNode(t, 503, respond(200, "{}")) // not ready, so it never wins a race of probes

			method, uri, _ := strings.Cut(tt.request, " ")
			err := serverList(first, second).Send(t.Context(), method, uri, nil, new(any))
			if got := cli.ExitCode(err); got != tt.wantCode {
				t.Errorf("got exit code %d (%v), want %d", got, err, tt.wantCode)
			}
			if got, want := requests.Load() > 0, tt.wantCode == 0; got != want {
				t.Errorf("the second node got a request: %v, want %v", got, want)
			}
		})
	}
}

func TestChangeSkipsUnusableNodes(t *testing.T) {
	t.Parallel()
	stopped := stoppedNode(t)
	partitioned, _ := fakeNode(t, 503, hangUp)
	working, requests := fakeNode(t, 200, respond(200, "{}"))
	server := serverList(stopped, frozenNode(t), partitioned, working)

	var notes strings.Builder
	for range 2 {
		if err := server.Send(WithNotes(t.Context(), &notes), "POST", "/api/v1/marks", nil, new(any)); err != nil {
			t.Fatal(err)
		}
	}

	if got := requests.Load(); got != 2 {
		t.Errorf("the working node got %d requests, want 2", got)
	}
	want := "qserver: using " + working + " instead of " + stopped
	if !strings.HasPrefix(notes.String(), want) || strings.Count(notes.String(), "\n") != 1 {
		t.Errorf("got the notes %q, want one line that starts with %q", notes.String(), want)
	}
}

func TestAllNodesFail(t *testing.T) {
	refusing, _ := fakeNode(t, 200, respond(401, `{"error":"wrong password","code":"unauthenticated","applied":"no"}`))
	for last, wantCode := range map[string]int{stoppedNode(t): cli.ExitUnavailable, refusing: cli.ExitNotDone} {
		first := stoppedNode(t)
		err := serverList(first, last).Send(t.Context(), "POST", "/api/v1/marks", nil, new(any))
		if !errors.Is(err, ErrNoNode) || cli.ExitCode(err) != wantCode {
			t.Fatalf("got %v with exit code %d, want ErrNoNode with %d", err, cli.ExitCode(err), wantCode)
		}

		for _, address := range []string{first, last} {
			if !strings.Contains(err.Error(), "\n  "+address+": ") {
				t.Errorf("got %q, want a line for %s", err, address)
			}
		}
	}
}

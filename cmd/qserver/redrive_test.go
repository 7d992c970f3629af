package main

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"testing"

	"qserver/cmd/qserver/cli"
)

// TestRedriveStops ends qserver redrive early: it stops the server's work, and says what is left.
func TestRedriveStops(t *testing.T) {
	t.Run("Ctrl-C", func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		testRedriveStops(t, ctx, cancel)
	})
	t.Run("closed terminal", func(t *testing.T) {
		if signal.Ignored(syscall.SIGHUP) {
			t.Skip("SIGHUP is ignored: run the test without nohup")
		}
		testRedriveStops(t, t.Context(), func() { syscall.Kill(os.Getpid(), syscall.SIGHUP) })
	})
}

func testRedriveStops(t *testing.T, ctx context.Context, end func()) {
	stopped := false
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case strings.HasSuffix(r.URL.Path, "/count"):
			io.WriteString(w, `{"count": 5}`)
			return
		case strings.HasSuffix(r.URL.Path, "/cancel"): // the check of the release
			w.WriteHeader(http.StatusMethodNotAllowed)
			return
		case r.Method == http.MethodPost:
			w.WriteHeader(http.StatusAccepted)
			io.WriteString(w, `{"id": "a1", "left": 5}`)
			return
		case r.Method == http.MethodDelete && r.URL.Path == "/api/v1/actions/a1":
			stopped = true // the action ends a little later
		case stopped:
			io.WriteString(w, `{"id": "a1", "done": 2, "left": 3, "ended": true, "error": "stopped"}`)
			return
		}
		end() // once it is under way
		io.WriteString(w, `{"id": "a1", "done": 1, "left": 4}`)
	}))
	defer server.Close()
	var stdout strings.Builder
	err := run(ctx, []string{"redrive", "mail", "-admin", server.Listener.Addr().String()}, nil, &stdout, io.Discard)
	got := fmt.Sprintf("%s%v, exit code %d", stdout.String(), err, cli.ExitCode(err))
	if want := "2 dead messages in mail redriven\nstopped; 3 messages still dead, exit code 1"; got != want {
		t.Errorf("got %s\nwant %s", got, want)
	}
}

// TestRedriveStop stops from another terminal what is under way for a queue, and nothing else.
func TestRedriveStop(t *testing.T) {
	var stopped []string
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodDelete {
			stopped = append(stopped, r.URL.Path)
			io.WriteString(w, `{"ended": true}`)
			return
		}
		io.WriteString(w, `{"actions": [{"id": "a1", "queue_escaped": "caf%E9", "ended": true}, {"id": "a2", "queue_escaped": "caf%E9"}, {"id": "a3", "queue_escaped": "caf%E8"}]}`)
	}))
	defer server.Close()
	var stdout strings.Builder
	err := run(t.Context(), []string{"redrive", "caf\xe9", "-stop", "-admin", server.Listener.Addr().String()}, nil, &stdout, io.Discard)
	got := fmt.Sprint(stopped, " ", stdout.String(), err)
	if want := "[/api/v1/actions/a2] 1 action on \"caf\\xe9\" stopped\n<nil>"; got != want {
		t.Errorf("got %s\nwant %s", got, want)
	}
}

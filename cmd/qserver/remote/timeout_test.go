package remote

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"qserver/cmd/qserver/cli"
	"qserver/replication"
)

func TestListOfMessagesOutlastsTimeout(t *testing.T) {
	t.Parallel()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/healthz":
		case "/api/v1/status":
			<-r.Context().Done()
			return
		default:
			time.Sleep(getTimeout + time.Second)
		}
		io.WriteString(w, "{}")
	}))
	defer server.Close()
	port := replication.Client{Address: server.Listener.Addr().String()}
	status := make(chan error)
	go func() { status <- Ask(t.Context(), port, http.MethodGet, "/api/v1/status", nil, new(any)) }()
	if err := Ask(t.Context(), port, http.MethodGet, "/api/v1/queues/mail/messages?limit=1", nil, new(any)); err != nil {
		t.Errorf("messages: %v", err)
	}
	if err := <-status; !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("status: got %v, want a timeout", err)
	}
}

func TestSearchSaysWhyItGaveUp(t *testing.T) {
	t.Parallel()
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/healthz" {
			panic(http.ErrAbortHandler)
		}
		<-r.Context().Done()
	}))
	defer server.Close()
	err := Ask(t.Context(), replication.Client{Address: server.Listener.Addr().String()}, http.MethodGet, "/api/v1/errors", nil, new(any))
	if !strings.Contains(fmt.Sprint(err), "stopped responding") || cli.ExitCode(err) != cli.ExitUnavailable {
		t.Errorf("got %v, with exit status %d", err, cli.ExitCode(err))
	}
}

func TestWaitEndsWithServer(t *testing.T) {
	server := httptest.NewServer(http.NotFoundHandler())
	server.Close()
	waitUntilUnresponsive(t.Context(), replication.Client{Address: server.Listener.Addr().String()}, time.Millisecond, func(string, int64, int64) {
		t.Error("progress is reported without a server")
	})
}

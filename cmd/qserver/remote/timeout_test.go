package remote

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/cmd/qserver/cli"
	"qserver/replication"
)

// serveInMemory returns a client of a server that uses no socket, and so can run in a synctest bubble.
func serveInMemory(t *testing.T, handler http.HandlerFunc) replication.Client {
	transport := httptest.NewTestServer(t, handler).Client().Transport.(*http.Transport)
	return replication.Client{Address: "server:80", Connect: func(ctx context.Context, address string) (net.Conn, error) {
		return transport.DialContext(ctx, "tcp", address)
	}}
}

func TestListOfMessagesOutlastsTimeout(t *testing.T) {
	synctest.Test(t, testListOfMessagesOutlastsTimeout)
}

func testListOfMessagesOutlastsTimeout(t *testing.T) {
	port := serveInMemory(t, func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/healthz":
		case "/api/v1/status":
			<-r.Context().Done()
			return
		default:
			time.Sleep(getTimeout + time.Second)
		}
		io.WriteString(w, "{}")
	})
	status := make(chan error)
	go func() { status <- Ask(t.Context(), port, http.MethodGet, "/api/v1/status", nil, new(any)) }()
	if err := Ask(t.Context(), port, http.MethodGet, "/api/v1/queues/mail/messages?limit=1", nil, new(any)); err != nil {
		t.Errorf("messages: %v", err)
	}
	if err := <-status; !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("status: got %v, want a timeout", err)
	}
}

func TestSearchSaysWhyItGaveUp(t *testing.T) { synctest.Test(t, testSearchSaysWhyItGaveUp) }

func testSearchSaysWhyItGaveUp(t *testing.T) {
	port := serveInMemory(t, func(_ http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/healthz" {
			panic(http.ErrAbortHandler)
		}
		<-r.Context().Done()
	})
	err := Ask(t.Context(), port, http.MethodGet, "/api/v1/errors", nil, new(any))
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

package cluster_test

import (
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"qserver/internal/hangup"
)

// Until its election, a follower still takes the crashed node for the leader.
func TestHTTPRequestWaitsOutACrash(t *testing.T) {
	simulateMembers(t, 3, func(g *group, leader *member, followers []*member) {
		g.settle()
		leader.end(true)
		time.Sleep(100 * ms)

		statuses := make(chan int)
		for _, follower := range followers { // one will serve it, and one forward it
			server, body := follower.running().Leader(), &closableBody{text: strings.NewReader("job")}
			go func() {
				w := httptest.NewRecorder()
				server.ServeHTTP(w, httptest.NewRequest(http.MethodPost, "/api/v1/queues/mail/messages", body))
				if body.text.Len() > 0 {
					g.t.Error("the body has not been read")
				}
				statuses <- w.Code
			}()
		}
		for range followers {
			if status := <-statuses; status != http.StatusOK {
				g.t.Errorf("got status %d, want 200", status)
			}
		}
	})
}

// closableBody cannot be read once it is closed, like the body of a real request.
type closableBody struct {
	text   *strings.Reader
	closed atomic.Bool
}

func (b *closableBody) Close() error {
	b.closed.Store(true)
	return nil
}

func (b *closableBody) Read(p []byte) (int, error) {
	if b.closed.Load() {
		return 0, http.ErrBodyReadAfterClose
	}
	return b.text.Read(p)
}

// Closing a body reads it to its end. That would hang if the client sends it only after "100 Continue".
func TestRefusedHTTPRequestKeepsItsBody(t *testing.T) {
	simulateMembers(t, 3, func(g *group, leader *member, followers []*member) {
		g.settle()
		followers[1].end(true)
		leader.end(true)
		time.Sleep(100 * ms)

		w, body := httptest.NewRecorder(), &closableBody{text: strings.NewReader("job")}
		followers[0].running().Leader().ServeHTTP(w, httptest.NewRequest(http.MethodPost, "/api/v1/queues/mail/messages", body))
		if w.Code != http.StatusServiceUnavailable || body.closed.Load() {
			g.t.Errorf("got status %d, want 503; the body is closed: %v", w.Code, body.closed.Load())
		}
	})
}

// closedSocket is the connection of a client that has hung up.
type closedSocket struct{ net.Conn }

func (closedSocket) SyscallConn() (syscall.RawConn, error) { return closedRawConn{}, nil }

type closedRawConn struct{ syscall.RawConn }

func (closedRawConn) Control(func(uintptr)) error { return net.ErrClosed }

func TestAbandonedRequestIsRefusedOnlyIfItMovesJobs(t *testing.T) {
	for path, want := range map[string]int{"/take": http.StatusServiceUnavailable, "/pause": http.StatusOK} {
		simulateMembers(t, 3, func(g *group, leader *member, followers []*member) {
			g.settle()
			leader.end(true)
			time.Sleep(100 * ms)

			node := followers[0].running()
			node.TakesOrEnqueues = func(r *http.Request) bool { return r.URL.Path == "/take" }
			ctx := hangup.WithConn(g.t.Context(), closedSocket{})
			w := httptest.NewRecorder()
			node.Leader().ServeHTTP(w, httptest.NewRequestWithContext(ctx, http.MethodPost, path, strings.NewReader("job")))
			if w.Code != want {
				g.t.Errorf("POST %s: got status %d, want %d", path, w.Code, want)
			}
		})
	}
}

package cluster_test

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"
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

package cluster

import (
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"
)

// An HTTP request that waits for a leader is served by its own node if that wins the election.
func TestWaitingRequestServedByElectedNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := &Node{ctx: t.Context()}
		n.Address, n.Wait = "node:1", 5*time.Second
		n.server.API = http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusNoContent) })
		time.AfterFunc(time.Second, func() { n.servingAsLeader.Store(true) })
		w := httptest.NewRecorder()
		if n.Leader().ServeHTTP(w, httptest.NewRequest("GET", "/api/v1/queues", nil)); w.Code != http.StatusNoContent {
			t.Errorf("got %d %s", w.Code, w.Body)
		}
	})
}

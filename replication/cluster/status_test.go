package cluster_test

import (
	"net/http"
	"net/http/httptest"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/openapi"
	"qserver/replication/cluster"
	"qserver/storage"
)

// TestDescribed holds the answers of a cluster's addresses against the description of the API.
func TestDescribed(t *testing.T) {
	spec, err := os.ReadFile("../../admin/api/openapi.yaml")
	if err != nil {
		t.Fatal(err)
	}
	d := openapi.Read(t, spec)
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 3, storage.SyncEnqueue, *seed)
		g.whole()
		old, next := g.leader(), g.follower()
		ask := func(h http.Handler, want int, method, target string) {
			t.Helper()
			w := httptest.NewRecorder()
			h.ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), method, target, nil))
			if w.Code != want {
				t.Errorf("%s %s: %d %s, want %d", method, target, w.Code, w.Body, want)
			}
			d.Check(method, target, w.Code, w.Header().Get("Content-Type"), w.Body.Bytes())
		}
		node, _ := old.now()
		ask(node.ChangeHandler(), 200, "POST", cluster.LeaderPath+"?address="+next.at)
		for node, _ = next.now(); node == nil || node.Status(t.Context()).Role != "leader"; node, _ = next.now() {
			time.Sleep(10 * time.Millisecond)
		}
		ask(node.ChangeHandler(), 409, "DELETE", cluster.MembersPath+"?address=nobody:1")
		ask(node.ChangeHandler(), 409, "POST", cluster.MembersPath+"?address="+old.at)
		old.end(false)
		ask(cluster.StatusHandler(node), 200, "GET", cluster.StatusPath)
		ask(cluster.StatusHandler(nil), 200, "GET", cluster.StatusPath)
		ask(node.ChangeHandler(), 200, "DELETE", cluster.MembersPath+"?address="+old.at)
	})
}

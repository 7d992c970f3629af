package admin_test

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"qserver/admin"
)

// answeringLeader is a cluster whose leader answers every request with one status.
type answeringLeader struct {
	fakeCluster
	status int
	leads  bool // this node still acts as the leader, although it has lost its majority
	asked  bool
}

func (c *answeringLeader) HasLeader() bool { return true }
func (c *answeringLeader) Leads() bool     { return c.leads }

func (c *answeringLeader) Leader() http.Handler {
	c.asked = true
	return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(c.status) })
}

func TestConfirmationByAnOldOrMissingLeader(t *testing.T) {
	const change, read = "/api/v1/cluster/leader", "/api/v1/logins"
	done := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusNoContent) })

	for _, tt := range []struct {
		name, method, path string
		cluster            answeringLeader
		want               int
	}{
		{"1.9 knows the user", "POST", change, answeringLeader{status: 404}, 204},
		{"1.9 lacks the user", "POST", change, answeringLeader{status: 401}, 401},
		{"a change without a leader", "POST", change, answeringLeader{status: 503}, 503},
		{"a read without a leader", "GET", read, answeringLeader{status: 503}, 204},
		{"a read on a leader without a majority", "GET", read, answeringLeader{leads: true}, 204},
	} {
		s := &admin.Server{
			Accounts: users{"ann": "all=*"}, Cluster: &tt.cluster, DataDir: t.TempDir(),
			Endpoints: map[string]http.Handler{change: done, read: done},
		}
		request := httptest.NewRequest(tt.method, "http://localhost"+tt.path, nil)
		request.SetBasicAuth("ann", "pw")
		response := httptest.NewRecorder()
		s.Handler().ServeHTTP(response, request)
		s.Close()

		if response.Code != tt.want {
			t.Errorf("%s: got %d, want %d", tt.name, response.Code, tt.want)
		}
		if tt.cluster.asked == tt.cluster.leads {
			t.Errorf("%s: waited for the leader: %t, want %t", tt.name, tt.cluster.asked, !tt.cluster.leads)
		}
	}
}

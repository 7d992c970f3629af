package client

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"qserver/cmd/qserver/cli"
)

// During an upgrade, the node that responds may report only LSNs. The leader here stores 100 records between two requests.
func TestClusterJudgesOlderNodesByTheirLSNs(t *testing.T) {
	for _, tt := range []struct {
		name     string
		follower func(leader int64) (lsn int64, voter bool)
		want     string // state; the command succeeds only for "follows"
	}{
		{"keeps up", func(leader int64) (int64, bool) { return leader - 50, true }, "follows"},
		{"far behind", func(leader int64) (int64, bool) { return leader - 40_000, true }, "catching up"},
		{"no vote", func(leader int64) (int64, bool) { return leader, false }, "gets a copy"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			var stored atomic.Int64
			server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				leader := 50_000 + stored.Add(100)
				lsn, voter := tt.follower(leader)
				fmt.Fprintf(w, `{"role": "leader", "address": "a:1", "leader": "a:1", "timeout_ms": 1, "members": [
					{"address": "a:1", "voter": true, "reachable": true, "lsn": %[1]d}, {"address": "b:1", "voter": true, "reachable": true, "lsn": %[1]d},
					{"address": "c:1", "voter": %t, "reachable": true, "lsn": %d, "lag_records": %d}]}`, leader, voter, lsn, leader-lsn)
			}))
			defer server.Close()
			var out strings.Builder
			err := runCluster(t.Context(), []string{"-admin", server.URL}, nil, &out, &out)
			if !strings.Contains(out.String(), "c:1     "+tt.want) || (err == nil) != (tt.want == "follows") || err != nil && cli.ExitCode(err) != cli.ExitNotDone {
				t.Errorf("got %v, want the state %q:\n%s", err, tt.want, &out)
			}

			out.Reset()
			err = runCluster(t.Context(), []string{"-admin", server.URL, "-json"}, nil, &out, &out)
			if want := fmt.Sprintf(`"healthy":%t`, tt.want == "follows"); err != nil || !strings.Contains(out.String(), want) {
				t.Errorf("-json: got %v and %s, want success and %s", err, &out, want)
			}
		})
	}
}

func TestClusterJSONHasAVerdict(t *testing.T) {
	for fields, added := range map[string]string{
		`"role":"follower","advice":"start b:1","newer":1`: `"healthy":false,"problem":"no leader: start b:1"`,
		`"role":"alone"`: `"healthy":true`,
	} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			fmt.Fprintf(w, "{%s}\n", fields)
		}))
		defer server.Close()

		var out strings.Builder
		err := runCluster(t.Context(), []string{"-admin", server.URL, "-json"}, nil, &out, &out)
		if want := "{" + fields + "," + added + "}\n"; err != nil || out.String() != want {
			t.Errorf("{%s}: got %v and %s, want success and %s", fields, err, &out, want)
		}
	}
}

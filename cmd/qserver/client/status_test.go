package client

import (
	"bytes"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
	"qserver/e2e/support/golden"
)

func TestStatusOutput(t *testing.T) {
	var text bytes.Buffer
	for _, status := range []string{
		`{"version":"1.0.0","pid":7,"uptime_ms":3723004,"ready":true,"connections":{"open":5,"busy":2},
			"path":"/d","messages":{"queues":2},"log":{"lsn":9,"synced_lsn":8,"bytes":134217728},"tree":{"lsn":7,"bytes":32768},
			"memory":{"bytes":1024,"limit_bytes":268435456}}`,
		`{"version":"1.0.0","pid":7,"uptime_ms":900,"ready":false,"reason":"recovery: log: 40 %"}`,
	} {
		text.WriteString(runWithAnswers(t, map[string]json.RawMessage{
			"GET /api/v1/status":      json.RawMessage(status),
			"GET /api/v1/replication": json.RawMessage(`{}`),
			"GET /api/v1/queues?limit=1000": json.RawMessage(`{"queues":[
				{"name_escaped":"mail","items":12,"ready":10,"reserved":2,"bytes":2916,"waiters":1,"age_ms":950},
				{"name_escaped":"a%20%1B","items":1,"delayed":1,"dead":3,"bytes":5,"age_ms":61500}]}`),
		}, "status"))
	}
	golden.Equal(t, "status.txt", text.Bytes())
}

func TestStatusHeadlineOfASlave(t *testing.T) {
	const readOnly = "read-only: this is a slave of m:1"
	for _, tt := range []struct{ state, reason, want string }{
		{"following", readOnly, "healthy slave, not ready: " + readOnly},
		{"connecting", readOnly, "not ready: " + readOnly},
		{"following", "shutdown", "not ready: shutdown"},
	} {
		report := statusReport{
			Status:      json.RawMessage(`{"uptime_ms":900,"reason":"` + tt.reason + `"}`),
			Replication: json.RawMessage(`{"master":{"address":"m:1","state":"` + tt.state + `"}}`),
		}

		var text strings.Builder
		if err := writeStatus(cli.Screen{Writer: &text}, report, nil); err != nil {
			t.Fatal(err)
		}
		if !strings.Contains(text.String(), "up 900ms, "+tt.want+"\n") {
			t.Errorf("%s, %s: got %q, want the state %q", tt.state, tt.reason, &text, tt.want)
		}
	}
}

func TestStatusOfAListDescribesOneNode(t *testing.T) {
	// Neither a recovering master nor its slave is ready.
	startNode := func(responses map[string]string) string {
		node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			response, ok := responses[r.URL.Path]
			if !ok {
				w.WriteHeader(http.StatusServiceUnavailable)
				response = `{"error":"recovery","code":"recovering","applied":"no"}`
			}
			io.WriteString(w, response)
		}))
		t.Cleanup(node.Close)
		return node.Listener.Addr().String()
	}
	master := startNode(map[string]string{"/api/v1/status": "{}"})
	slave := startNode(map[string]string{"/api/v1/replication": `{"master":{}}`})

	server := remote.NewServer(cli.NewFlags("status"), []string{"QSERVER_ADMIN=" + master + "," + slave})
	report, err := fetchStatus(t.Context(), server)
	if err != nil || report.Node != master || report.Replication != nil {
		t.Errorf("got node %s with the replication %s (%v), want %s with none",
			report.Node, report.Replication, err, master)
	}
}

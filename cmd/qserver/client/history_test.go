package client

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"qserver/internal/apitypes"
)

func TestHistoryExplainsItsResult(t *testing.T) {
	for _, tt := range []struct {
		status         int
		response, want string
	}{
		{200, `{"ignored":[],"coverage":[{}]}`, "the log masks secrets"},
		{200, `{"ignored":[],"coverage":[{}],"jobs":[{"attempts":[{"error":"token: [masked]"}]}]}`, "[masked] matches any value"},
		{200, `{"ignored":[],"coverage":[{},{"node":"master/slave","error":"x"}]}`, "\nonly this server was searched"},
	} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", "application/json")
			w.WriteHeader(tt.status)
			io.WriteString(w, tt.response)
		}))
		t.Cleanup(server.Close)
		var out strings.Builder
		if err := history(t.Context(), []string{"-admin", server.Listener.Addr().String(), "-error", "token: a"}, nil, &out, &out); err != nil {
			out.WriteString(err.Error())
		}
		if !strings.Contains(out.String(), tt.want) {
			t.Errorf("got %q, want %q", out.String(), tt.want)
		}
	}
}

func TestEarlyAckHasNoRunTime(t *testing.T) {
	for reason, wantRunTime := range map[string]bool{"acked_early": false, "terminated": true} {
		summary := attemptSummary(apitypes.Attempt{ID: 1, Attempt: 1, Outcome: apitypes.OutcomeSkipped, Error: reason, RunMS: 2.9})
		if got := strings.Contains(summary, "ran "); got != wantRunTime {
			t.Errorf("a job that was skipped as %s has the summary %q, want a run time: %t", reason, summary, wantRunTime)
		}
	}
}

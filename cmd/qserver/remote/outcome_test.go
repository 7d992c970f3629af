package remote_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
	"qserver/replication"
)

// TestUnknownOutcomeExitCode: exit code 1 tells scripts that nothing was changed, so only a refusal has it.
func TestUnknownOutcomeExitCode(t *testing.T) {
	for _, tt := range []struct {
		status  int
		applied string
		want    int
	}{
		{http.StatusConflict, "no", cli.ExitNotDone},
		{http.StatusGatewayTimeout, "unknown", cli.ExitUnavailable},
		{http.StatusBadGateway, "unknown", cli.ExitUnavailable},
		{http.StatusBadGateway, "no", cli.ExitNotDone}, // as when the other server refuses a switchover
	} {
		s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(tt.status)
			fmt.Fprintf(w, `{"error":"failed","code":"failed","applied":%q}`, tt.applied)
		}))
		err := remote.Ask(t.Context(), replication.Client{Address: s.Listener.Addr().String()}, http.MethodDelete, "/", nil, new(struct{}))
		s.Close()
		if got := cli.ExitCode(err); got != tt.want {
			t.Errorf("%v: exit code %d, want %d", err, got, tt.want)
		}
	}
}

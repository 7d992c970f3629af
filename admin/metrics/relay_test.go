package metrics_test

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"qserver/admin/metrics"
	qserver "qserver/clients/go"
)

func askRelay(status qserver.RelayStatus, path string) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	metrics.RelayHandler(func() qserver.RelayStatus { return status }).ServeHTTP(w, httptest.NewRequest("GET", path, nil))
	return w
}

func TestRelayHealth(t *testing.T) {
	now := time.Now()
	for name, c := range map[string]struct {
		status qserver.RelayStatus
		stuck  bool
	}{
		"idle":              {qserver.RelayStatus{LastPoll: now}, false},
		"a short wait":      {qserver.RelayStatus{LastPoll: now, Oldest: now.Add(-time.Second), Err: errors.New("private")}, false},
		"an old row":        {qserver.RelayStatus{LastPoll: now, Oldest: now.Add(-2 * time.Minute), Err: errors.New("private")}, true},
		"a silent database": {qserver.RelayStatus{LastPoll: now.Add(-2 * time.Minute)}, true},
		"never connected":   {qserver.RelayStatus{}, true},
	} {
		ready, scraped := askRelay(c.status, "/readyz"), askRelay(c.status, "/metrics").Body.String()
		if (ready.Code != http.StatusOK) != c.stuck || strings.Contains(ready.Body.String(), "private") {
			t.Errorf("%s: /readyz responds with %d %s", name, ready.Code, ready.Body)
		}
		if strings.Contains(scraped, "\nqserver_relay_stuck 1\n") != c.stuck {
			t.Errorf("%s: the metrics are\n%s", name, scraped)
		}
		if live := askRelay(c.status, "/healthz"); live.Code != http.StatusOK {
			t.Errorf("%s: /healthz responds with %d", name, live.Code)
		}
	}
}

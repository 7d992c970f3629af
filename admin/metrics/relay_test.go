package metrics_test

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"qserver/admin/metrics"
)

func askRelay(status metrics.Relay, path string) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	metrics.RelayHandler(func() metrics.Relay { return status }).ServeHTTP(w, httptest.NewRequest("GET", path, nil))
	return w
}

func TestRelayHealth(t *testing.T) {
	now := time.Now()
	for name, c := range map[string]struct {
		status metrics.Relay
		stuck  bool
	}{
		"idle":              {metrics.Relay{LastPoll: now}, false},
		"a short wait":      {metrics.Relay{LastPoll: now, Oldest: now.Add(-time.Second)}, false},
		"an old row":        {metrics.Relay{LastPoll: now, Oldest: now.Add(-2 * time.Minute)}, true},
		"a silent database": {metrics.Relay{LastPoll: now.Add(-2 * time.Minute)}, true},
		"never connected":   {metrics.Relay{}, true},
	} {
		ready, scraped := askRelay(c.status, "/readyz"), askRelay(c.status, "/metrics").Body.String()
		if (ready.Code != http.StatusOK) != c.stuck {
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

package admin_test

import (
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"qserver/e2e/support/testdisk"
	"qserver/storage"
	"qserver/storage/datadir"
)

func (s *scenario) wantApplied(method, path, body, applied string) {
	s.Helper()
	r := httptest.NewRequest(method, "/api/v1/queues/q/"+path, strings.NewReader(body))
	r.Header.Set("Qserver-Rights", "all=*")
	w := httptest.NewRecorder()
	s.server.Trusted().ServeHTTP(w, r)

	if want := `"code":"unavailable","applied":"` + applied; !strings.Contains(w.Body.String(), want) {
		s.Errorf("%s %s: got %s, want %s", method, path, w.Body, want)
	}
}

func TestActionLimitIsARefusal(t *testing.T) {
	runScenario(t, func(s *scenario) {
		for range 50 {
			s.must(s.put(storage.PutRequest{}))
		}

		const slowDelete = `{"do": "delete", "state": "ready", "rate": 0.001}`
		for range 16 {
			s.call("POST", "actions", slowDelete)
		}
		s.wantApplied("POST", "actions", slowDelete, "no")
	})
}

func TestFailedReadIsARefusalOnlyBeforeAChange(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.must(s.put(storage.PutRequest{Key: "on-disk", Delay: time.Hour}))
		s.must(s.store.Close())
		s.start()
		s.must(s.put(storage.PutRequest{Key: "in-memory"}))

		const metaBytes = 2 * 16 << 10
		heal := testdisk.FailMappedReads(s.T, datadir.TreePath(s.dir), metaBytes, 1<<30)
		defer heal()
		s.wantApplied("DELETE", "keys?key=on-disk", "", "no")
		s.wantApplied("DELETE", "keys?key=in-memory", "", "unknown") // the search for older jobs fails
	})
}

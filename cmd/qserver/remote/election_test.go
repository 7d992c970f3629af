package remote

import (
	"io"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"

	"qserver/replication"
)

func TestOnlyRequestsWithoutEffectAreRepeated(t *testing.T) {
	for refusal, repeated := range map[string]bool{
		`{"error":"no leader","code":"leader_changing","applied":"no"}`:               true,
		`{"error":"no leader","code":"leader_changing","applied":"partly","ids":[1]}`: false,
		`{"error":"no leader","code":"leader_changing","applied":"unknown"}`:          false,
		`{"error":"no leader","code":"no_leader","applied":"no"}`:                     true,
		`{"error":"disk full","code":"unavailable","applied":"no"}`:                   false,
	} {
		var refused atomic.Bool
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			if !refused.Swap(true) {
				w.WriteHeader(http.StatusServiceUnavailable)
			}
			io.WriteString(w, refusal)
		}))
		err := Ask(t.Context(), replication.Client{Address: server.Listener.Addr().String()}, http.MethodPost, "/api/v1/marks", nil, new(any))
		if server.Close(); (err == nil) != repeated {
			t.Errorf("%s: got %v", refusal, err)
		}
	}
}

func TestReportingOutagesDoesNotWait(t *testing.T) {
	var requests atomic.Int32
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		requests.Add(1)
		http.Error(w, `{"error":"no leader","code":"no_leader","applied":"no"}`, http.StatusServiceUnavailable)
	}))
	defer server.Close()

	port := replication.Client{Address: server.Listener.Addr().String()}
	err := Ask(ReportingOutages(t.Context()), port, http.MethodGet, "/api/v1/queues", nil, new(any))
	if err == nil || requests.Load() != 1 {
		t.Errorf("without a leader: got %v after %d requests, want an error after 1", err, requests.Load())
	}
}

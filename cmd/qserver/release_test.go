package main

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"qserver/cmd/qserver/cli"
	"qserver/e2e/support/harness"
)

func TestOldServerIsRefused(t *testing.T) {
	t.Parallel()

	// These are the responses of 1.7, which ignores ?batch= and ?running=.
	old := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case strings.Contains(r.URL.Path, "/batches"):
			http.Error(w, `{"error": "no such endpoint"}`, http.StatusNotFound)
		case r.Method == http.MethodGet:
			io.WriteString(w, `{"messages": [{"id": 1}], "count": 1}`)
		case strings.HasSuffix(r.URL.Path, "/messages"):
			http.Error(w, `{"error": "invalid body: json: unknown field \"join\""}`, http.StatusBadRequest)
		default:
			t.Errorf("got %s %s, want no change", r.Method, r.URL)
		}
	}))
	defer old.Close()

	for _, line := range []string{
		"batches", "batches q b -close", "put q x -join q:b", "peek q -batch 7", "dead q -class A", "history -since 2h",
		"retries q -group g", "purge q -search x -yes", "purge q -yes", "redrive q -batch 7", "move q r -class A -dry-run",
		"cancel q k -running", "pause q", "set q ttl=1s", "take q", "promote",
	} {
		got := runTarget(t, line, "QSERVER_ADMIN="+old.Listener.Addr().String())
		if got.exit != cli.ExitNotDone || !strings.Contains(got.stderr, "upgrade it to 1.9 first") {
			t.Errorf("%s: got %+v, want a refusal that names the way to upgrade", line, got)
		}
	}
}

func TestOldServerIsRefusedToAUserOfSomeQueues(t *testing.T) {
	t.Parallel()

	// This is the response of 1.8, which takes an unknown path for a queue's name.
	old := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		queue := strings.TrimPrefix(r.URL.Path, "/api/v1/queues/")
		w.WriteHeader(http.StatusForbidden)
		fmt.Fprintf(w, `{"error": "user bob has no right to count queue %s, only: all=mail*", `+
			`"code": "forbidden", "applied": "no"}`, queue)
	}))
	defer old.Close()

	got := runTarget(t, "purge mail -search x -yes", "QSERVER_ADMIN="+old.Listener.Addr().String())
	if got.exit != cli.ExitNotDone || !strings.Contains(got.stderr, "upgrade it to 1.9 first") {
		t.Errorf("got %+v, want a refusal that names the way to upgrade", got)
	}
}

// The proxy refuses the check of the release, as one with a list of allowed paths does.
func TestReleaseCheckIsRareAndSurvivesAProxy(t *testing.T) {
	t.Parallel()
	node := harness.StartNode(t, "-admin", harness.FreeAddress(t))
	backend := proxyTo(t, node.HTTP)

	var checks atomic.Int64
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !strings.HasSuffix(r.URL.Path, "/cancel") {
			backend.ServeHTTP(w, r)
			return
		}
		checks.Add(1)
		http.Error(w, `{"error": "not found"}`, http.StatusNotFound)
	}))
	defer proxy.Close()

	for _, tt := range []struct {
		line   string
		checks int64
	}{{"put q x", 0}, {"status", 0}, {"queues", 0}, {"workers", 0}, {"peek q -filter x", 1}, {"move q r -yes", 1}} {
		if got := runTarget(t, tt.line, "QSERVER_ADMIN="+proxy.Listener.Addr().String()); got.exit != 0 {
			t.Errorf("%s: got %+v, want success", tt.line, got)
		}
		if got := checks.Swap(0); got != tt.checks {
			t.Errorf("%s: got %d checks of the release, want %d", tt.line, got, tt.checks)
		}
	}
}

package main

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"qserver/cmd/qserver/cli"
)

func TestBatchesNeedANewServer(t *testing.T) {
	t.Parallel()

	// These are the responses of 1.7, which ignores ?batch=.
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
		"batches", "batches q b -close", "put q x -join q:b", "peek q -batch 7", "dead q -batch 7",
		"retries q -batch 7", "purge q -batch q:b -yes", "redrive q -batch 7", "move q r -batch 7 -dry-run",
	} {
		got := runTarget(t, line, "QSERVER_ADMIN="+old.Listener.Addr().String())
		if got.exit != cli.ExitNotDone || !strings.Contains(got.stderr, "too old to use batches") {
			t.Errorf("%s: got %+v, want a refusal because the server is too old", line, got)
		}
	}
}

package client

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
)

func TestCancelOfAWaitingJobFailsUnlessItIsDurable(t *testing.T) {
	var deleted atomic.Bool
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.Method == http.MethodPost:
			deleted.Store(true)
			io.WriteString(w, `{"done": 1, "ended": true}`)
		case r.Method == http.MethodGet:
			io.WriteString(w, `{}`)
		case deleted.Load():
			http.Error(w, `{"error": "no slave has it", "applied": "unknown"}`, http.StatusServiceUnavailable)
		default:
			http.Error(w, `{"error": "not running", "code": "not_found", "applied": "no"}`, http.StatusNotFound)
		}
	}))
	defer server.Close()

	environ := []string{"QSERVER_ADMIN=" + server.Listener.Addr().String()}
	err := cancelJob(t.Context(), []string{"mail", "-id", "7"}, environ, io.Discard, io.Discard)
	if err == nil || !strings.Contains(err.Error(), "no slave has it") {
		t.Errorf("got %v, want the error of the commit", err)
	}
}

func TestCancelSuggestsRunning(t *testing.T) {
	for flag, want := range map[string]bool{"-running=false": true, "-running": false} {
		got := runCommand(t, "cancel", "hooks", "gone", flag)
		if strings.Contains(got, "if the job is running, add -running") != want {
			t.Errorf("cancel %s of an unknown key: got %q, want the hint: %t", flag, got, want)
		}
	}
}

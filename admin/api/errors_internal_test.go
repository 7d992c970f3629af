package api

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"qserver/storage"
)

func TestOutOfMemoryNamesTheRemedy(t *testing.T) {
	w := httptest.NewRecorder()
	writeError(w, http.MethodPost, storage.ErrNoMemory)
	if w.Code != http.StatusServiceUnavailable || !strings.Contains(w.Body.String(), `"out of memory: remove unused queues`) {
		t.Errorf("ErrNoMemory: got %d %s, want 503 with advice to remove unused queues", w.Code, w.Body)
	}
}

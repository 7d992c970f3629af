package api

import (
	"errors"
	"fmt"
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

func TestErrorsAreClassifiedByType(t *testing.T) {
	readOnly := &storage.ReadOnlyError{Master: "a:1"}
	for _, tt := range []struct {
		method string
		err    error
		want   string // code, applied and permission
	}{
		{"POST", errors.New("disk full"), "unavailable unknown"},
		{"GET", errors.New("outcome unknown"), "unavailable no"},
		{"POST", fmt.Errorf("queue outcome unknown: %w", storage.ErrDiskFull), "unavailable no"},
		{"POST", errors.Join(storage.ErrDiskFull, storage.ErrUnknownOutcome), "unavailable unknown"},
		{"POST", storage.ErrCorrupt, "unavailable no"},
		{"POST", readOnly, "wrong_server no"},
		{"POST", errors.Join(readOnly, storage.ErrUnknownOutcome), "wrong_server unknown"},
		{"POST", afterChange(readOnly), "wrong_server unknown"},
		{"POST", storage.ErrSelectionExpired, "selection_outdated no"},
		{"POST", &storage.ChangedError{}, "selection_outdated no"},
		{"POST", badRequest{errors.New(storage.ErrSelectionExpired.Error())}, "invalid no"},
		{"POST", permissionDenied{errors.New("no right to see"), "put"}, "forbidden no put"},
	} {
		body := errorToJSON(tt.method, tt.err)
		if got := strings.TrimSpace(body.Code + " " + body.Applied + " " + body.Permission); got != tt.want {
			t.Errorf("%s with %q: got %q, want %q", tt.method, tt.err, got, tt.want)
		}
	}
}

func TestOutcomeOfPartialEnqueue(t *testing.T) {
	for err, applied := range map[error]string{storage.ErrDiskFull: "partly", storage.ErrUnknownOutcome: "unknown"} {
		w := httptest.NewRecorder()
		r := &request{Request: httptest.NewRequest("POST", "/", nil), w: w}
		r.writePartialEnqueue([]uint64{7}, 2, err)

		if want := `"ids":[7],"code":"unavailable","applied":"` + applied; !strings.Contains(w.Body.String(), want) {
			t.Errorf("%v: got %s, want %s", err, w.Body, want)
		}
	}
}

func TestRefusalAfterSomeAcksIsNotReportedAsNoChange(t *testing.T) {
	store, err := storage.Open(t.TempDir(), storage.Options{MinFreeDisk: 1, SegmentBytes: 1 << 20})
	if err != nil {
		t.Fatal(err)
	}
	defer store.Close()

	r := &request{Request: httptest.NewRequest("POST", "/", nil), store: store}
	for refused, want := range map[uint64]string{1: "no", 2: "unknown"} {
		_, err := r.endDeliveries([]uint64{1, 2}, func(_ *storage.Session, _ []byte, pick storage.Pick) error {
			if pick.Receipt == refused {
				return storage.ErrReadOnly
			}
			return nil
		})
		if got := errorToJSON(r.Method, err).Applied; got != want {
			t.Errorf("receipt %d is refused: applied is %q, want %q", refused, got, want)
		}
	}
}

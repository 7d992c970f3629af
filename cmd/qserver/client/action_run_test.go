package client

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

func TestDryRunOnlyReads(t *testing.T) {
	answers := map[string]json.RawMessage{
		"GET /api/v1/queues/mail/count": []byte(`{"count": 6, "states": {"ready": 4, "delayed": 2}, "search": "x", "unread": 1}`),
	}
	for line, want := range map[string]string{
		"purge mail":                 "SERVER: 4 ready, 2 delayed\n",
		"purge mail -search x":       "SERVER: 4 ready, 2 delayed\nunread bodies: 1",
		"purge mail -search x -json": `"count":6,`,
		"move mail b":                "would move 6 ready",
		"redrive mail":               "would redrive 6 dead",
		"redrive mail -delete":       "would delete 6 dead",
		"retries mail -now":          "would redrive 6 retrying",
		"retries mail -bury":         "would bury 6 retrying",
	} {
		got := runWithAnswers(t, answers, strings.Fields(line+" -dry-run -yes")...)
		if strings.HasPrefix(got, "> ") || !strings.Contains(got, want) {
			t.Errorf("%s: got %q, want only GET requests and %q", line, got, want)
		}
	}
}

func TestRefusalsPrecedeTheQuestion(t *testing.T) {
	for _, tt := range []struct{ path, response, want string }{
		{"me", `{"user": "bob", "rights": "see=*"}`, "user bob needs the permission maintain on mail"},
		{"me", `{"user": "bob", "rights": "all=mail"}`, "user bob needs the permission maintain on slow"},
		{"replication", `{"role": "slave"}`, "SERVER is a slave"},
	} {
		answers := map[string]json.RawMessage{"GET /api/v1/" + tt.path: []byte(tt.response)}
		got := runWithAnswers(t, answers, "move", "mail", "slow", "-group-limit", "1")
		if !strings.Contains(got, "exit code 1: "+tt.want) {
			t.Errorf("move with %s: got %q, want status 1 and %q", tt.response, got, tt.want)
		}
	}
}

// busyServer previews one message, responds to an action on that selection with refusal, and to any other with result.
func busyServer(t *testing.T, refusal, result string) (address string) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		switch {
		case r.Method == http.MethodGet:
			io.WriteString(w, `{"count": 1, "items": 1, "selection": "TOKEN"}`)
		case bytes.Contains(body, []byte("TOKEN")):
			http.Error(w, refusal, http.StatusConflict)
		default:
			io.WriteString(w, result)
		}
	}))
	t.Cleanup(server.Close)
	return server.Listener.Addr().String()
}

func TestYesOutlivesItsSelectionAndSaysSo(t *testing.T) {
	const expired = `{"error": "the selection has expired; nothing was changed",
		"code": "selection_outdated", "applied": "no"}`
	const want = "not limited by a preview"
	for _, tt := range []struct {
		refusal, result string
		err             error
	}{
		{expired, `{"done": 2, "ended": true}`, nil},
		{expired, `{"done": 2, "failed": 1, "ended": true}`, errSkipped},
		{`{"error": "2 messages match now", "count": 2, "code": "selection_outdated", "applied": "no"}`,
			`{"done": 2, "ended": true}`, nil},
	} {
		var stderr strings.Builder
		err := move(t.Context(), []string{"a", "b", "-yes", "-admin", busyServer(t, tt.refusal, tt.result)}, nil, io.Discard, &stderr)
		if !errors.Is(err, tt.err) || !strings.Contains(stderr.String(), want) {
			t.Errorf("move -yes with %s and %s: got %v and %q, want %v and %q", tt.refusal, tt.result, err, &stderr, tt.err, want)
		}
		if strings.Contains(stderr.String(), "nothing was changed") {
			t.Errorf("move -yes with %s: got %q, want no denial of the move", tt.refusal, &stderr)
		}
	}
}

func TestPurgeReportsUncountedMessages(t *testing.T) {
	address := busyServer(t, "", `{"do": "purge", "done": 3, "ended": true}`)

	var stderr strings.Builder
	err := purge(t.Context(), []string{"a", "-yes", "-admin", address}, nil, io.Discard, &stderr)
	if want := "2 more messages than the preview"; err != nil || !strings.Contains(stderr.String(), want) {
		t.Errorf("purge -yes of 3 messages after a preview of 1: got %v and %q, want success and %q", err, &stderr, want)
	}
}

// A job that retries -now has redriven is spared, although it is still waiting.
func TestPurgeExplainsSparedMessages(t *testing.T) {
	answers := map[string]json.RawMessage{
		"GET /api/v1/queues/mail/count":    []byte(`{"count": 5, "search": "x", "selection": "TOKEN"}`),
		"GET /api/v1/queues/mail/messages": []byte(`{"messages": [], "search": "x"}`),
		"POST /api/v1/queues/mail/actions": []byte(`{"done": 3, "ended": true}`),
	}
	got := runWithAnswers(t, answers, "purge", "mail", "-search", "x", "-yes")
	if want := "left out 2 of the 5: delivered, retried,"; !strings.Contains(got, want) {
		t.Errorf("purge of 3 messages after a preview of 5: got %q, want %q", got, want)
	}
}

func TestReadCount(t *testing.T) {
	const progress = `{"progress": {"searched": 5, "total": 9, "count": 2}}` + "\n"
	for response, want := range map[string]string{
		`{"count": 3}`:                 "3 <nil>",
		progress + `{"count": 3}`:      "5/9 3 <nil>",
		progress + `{"error": "gone"}`: "5/9 0 gone",
		progress:                       "5/9 0 the count ended without a result: EOF; check qserver status",
	} {
		got := ""
		count, err := readCount(strings.NewReader(response), func(_ string, done, total int64) { got += fmt.Sprintf("%d/%d ", done, total) })
		got += fmt.Sprint(count.Count, err)
		if got != want {
			t.Errorf("readCount(%q): got %q, want %q", response, got, want)
		}
	}
}

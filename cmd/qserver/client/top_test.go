package client

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"qserver/cmd/qserver/cli"
)

func TestTopShowsAWorkerThatHoldsNothing(t *testing.T) {
	for lastTaken, want := range map[int]bool{99_000: true, 80_000: false} {
		var out strings.Builder
		err := writeTop(cli.NewScreen(&out, nil), "server", &topReport{Summary: []byte(`{"now_ms": 100000}`),
			Queues: []json.RawMessage{fmt.Appendf(nil, `{"name_escaped": "q", "last_taken_ms": %d}`, lastTaken)}})
		got := strings.TrimSpace(out.String())
		if err != nil || strings.Contains(got, "; 1 worker;") != want || strings.HasSuffix(got, " 1") != want {
			t.Errorf("last taken at %d: %v\n%s", lastTaken, err, got)
		}
	}
}

func TestTopSaysWhyWorkersWait(t *testing.T) {
	const wait = `"store_wait": {"workers": 1, "stores": ["redis"], "since_ms": 1, "text": "w:1 is waiting for Redis"}`
	for _, tt := range []struct{ kind, more, line, label string }{
		{"", "", "q: w:1 is waiting for Redis, since", "  1 waiting for Redis"},
		{"no_worker", "", "q: 2 messages, and w:1 is waiting for Redis\n", "  1 waiting for Redis"},
		{"no_worker", `"last_worker": "w:2",`, "q: 2 messages, and w:1 is waiting for Redis, while w:2 has left\n", "  1 waiting for Redis"},
		{"stuck", "", "q: 2 ready, but its workers are not finishing any, and w:1 is waiting for Redis\n", "none done, 1 waiting for Redis"},
	} {
		problem := ""
		if tt.kind != "" {
			problem = fmt.Sprintf(`{"kind": %q, "queue": "q", "queue_escaped": "q", "ready": 2, %s %s}`, tt.kind, tt.more, wait)
		}
		report := &topReport{
			Summary: fmt.Appendf(nil, `{"problems": [%s], "store_waits": [{"queue_escaped": "q", %s}]}`, problem, wait),
			Queues:  []json.RawMessage{fmt.Appendf(nil, `{"name_escaped": "q", "problem": %q, %s}`, tt.kind, wait)},
		}

		var out strings.Builder
		if err := writeTop(cli.NewScreen(&out, nil), "server", report); err != nil {
			t.Fatal(err)
		}

		got := out.String()
		if !strings.Contains(got, tt.line) || strings.Count(got, "w:1") != 1 || strings.Contains(got, "no problems") {
			t.Errorf("problem %q: got\n%s\nwant only the line %q", tt.kind, got, tt.line)
		}
		if !strings.HasSuffix(got, tt.label+"\n") {
			t.Errorf("problem %q: got\n%s\nwant the label %q", tt.kind, got, tt.label)
		}
	}
}

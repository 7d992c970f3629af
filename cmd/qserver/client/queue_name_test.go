package client

import (
	"encoding/json"
	"strings"
	"testing"
)

func TestLookupsOnlyExplain(t *testing.T) {
	const denied = `{"error": "user ann needs the permission count"}`
	for _, tt := range []struct{ line, lookup, answer, want string }{
		{"take empty", "queues/empty", `{"problem": "unreadable", "problem_text": "stopped, because of the disk"}`,
			"exit code 1: empty: stopped, because of the disk\n"},
		{"take empty", "queues/empty", denied, "qserver queue empty shows whether a disk error has stopped it\n"},
		{"pause a,b -json", "queues/a%2Cb", denied, "add -- after the flags\n{}\n"},
		{"resume b*", "settings", denied,
			"cannot check for other pauses: SERVER: user ann needs the permission count\n"},
	} {
		answers := map[string]json.RawMessage{
			"GET /api/v1/" + tt.lookup:        json.RawMessage(tt.answer),
			"POST /api/v1/queues/a%2Cb/pause": json.RawMessage(`{}`),
		}
		if got := runWithAnswers(t, answers, strings.Fields(tt.line)...); !strings.HasSuffix(got, tt.want) {
			t.Errorf("%s with %s: got %q, want the ending %q", tt.line, tt.answer, got, tt.want)
		}
	}
}

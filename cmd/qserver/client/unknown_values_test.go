package client

import (
	"encoding/json"
	"strings"
	"testing"
)

func TestUnknownValuesAreNotShownAsZero(t *testing.T) {
	const once = `{"name":"once","queue":"q","line":"at 2026-01-02T03:04:05Z"`
	const cronList = "GET /api/v1/cron?limit=1000"
	for _, tt := range []struct{ command, request, response, want string }{
		{"cron list", cronList, `{"schedules":[` + once + `,"last":"2026-01-02T03:04:05Z"}]}`, "once q finished 2026"},
		{"cron list", cronList, `{"schedules":[` + once + `}]}`, "once q finished never"},
		{"cron resume once", "POST /api/v1/cron/once/resume", once + `}`, "once is finished"},
		{"classes", "GET /api/v1/classes?limit=1000", `{"classes":[{"queue_escaped":"q","class":"A","skipped":7}]}`, "7 - - - q A"},
		{"cluster", "GET /api/v1/cluster", `{"members":[{"address":"a","reachable":true,"voter":true}]}`, "waits for a leader ?"},
	} {
		answers := map[string]json.RawMessage{tt.request: json.RawMessage(tt.response)}
		got := runWithAnswers(t, answers, strings.Fields(tt.command)...)
		if !strings.Contains(strings.Join(strings.Fields(got), " "), tt.want) {
			t.Errorf("%s with %s: got %s, want %q", tt.command, tt.response, got, tt.want)
		}
	}
}

package client

import (
	"encoding/json"
	"strings"
	"testing"
)

// The status needs the permission count on all queues, which a user who manages one queue may lack.
func TestGroupFilterWithoutTheStatus(t *testing.T) {
	denied := map[string]json.RawMessage{"GET /api/v1/status": []byte(`{"error": "user bob has no right to count all queues, only: all=hooks"}`)}
	line := []string{"purge", "hooks", "-group", "a b", "-yes"}
	if got, want := runWithAnswers(t, denied, line...), runCommand(t, line...); got != want || !strings.Contains(got, "deleted") {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestMoveOfGroupReportsWhatStays(t *testing.T) {
	for _, tt := range []struct {
		delayed, flags string
		reported       bool
	}{{"1", "", true}, {"0", "", false}, {"1", "-state delayed", false}, {"1", "-filter news", false}} {
		answers := map[string]json.RawMessage{"GET /api/v1/queues/hooks/count?group=a+b&progress=true&state=delayed": []byte(`{"count": ` + tt.delayed + `}`)}
		answers["GET /api/v1/queues/hooks/count"] = []byte(`{"count": 3}`)
		got := runWithAnswers(t, answers, append([]string{"move", "hooks", "slow", "-group", "a b", "-yes"}, strings.Fields(tt.flags)...)...)
		if strings.Contains(got, "1 delayed message of group a b in hooks will stay") != tt.reported || !strings.Contains(got, "moved to slow\n") {
			t.Errorf("%+v: got:\n%s", tt, got)
		}
	}
}

func TestGroupPurgeReportsWhatRemains(t *testing.T) {
	answers := map[string]json.RawMessage{"GET /api/v1/queues/hooks/count?group=a+b&progress=true&state=live": []byte(`{"count": 2}`)}
	got := runWithAnswers(t, answers, "purge", "hooks", "-group", "a b", "-yes")
	if !strings.Contains(got, "the group still has 2 messages") || strings.Contains(got, "exit code") {
		t.Errorf("purge -group printed %q, want success and a note that the group still has 2 messages", got)
	}
}

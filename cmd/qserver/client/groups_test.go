package client

import (
	"encoding/json"
	"strings"
	"testing"
)

// Older servers ignore the parameter group, and would list and count the messages of all groups.
func TestGroupFilterOnAnOlderServer(t *testing.T) {
	for _, status := range []string{`{"messages": {}, "format": 3}`, `{"messages": {}}`} {
		for _, command := range []string{"peek hooks", "peek hooks -raw", "dead hooks", "retries hooks", "retries hooks -now", "retries hooks -delete",
			"redrive hooks", "redrive hooks -delete -yes", "move hooks slow", "move hooks slow -yes", "purge hooks", "purge hooks -yes"} {
			got := runWithAnswers(t, map[string]json.RawMessage{"GET /api/v1/status": []byte(status)}, append(strings.Fields(command), "-group", "a b")...)
			const want = "exit code 1: -group needs data format 4, which is not active on this server; upgrade it, or see qserver status for what holds the format back\n"
			if got != want {
				t.Errorf("%s with the status %s: got %q, want %q", command, status, got, want)
			}
		}
	}
}

// The status needs the permission count on all queues, which a user who manages one queue may lack.
func TestGroupFilterWithoutTheStatus(t *testing.T) {
	denied := map[string]json.RawMessage{"GET /api/v1/status": []byte(`{"error": "user bob has no right to count all queues, only: all=hooks"}`)}
	line := []string{"purge", "hooks", "-group", "a b", "-yes"}
	if got, want := runWithAnswers(t, denied, line...), runCommand(t, line...); got != want || !strings.Contains(got, "deleted") {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestPurgeOfGroupOnOlderServer(t *testing.T) {
	for _, tt := range []struct {
		action  string
		deletes int
		want    string
	}{
		{`{"done": 3, "failed": 1, "ended": true}`, 3, "exit code 1: 1 message skipped"},
		{`{"done": 3, "left": 5, "ended": true, "error": "canceled"}`, 2, "exit code 1: canceled; 5 messages still ready"},
	} {
		got := runWithAnswers(t, map[string]json.RawMessage{"POST /api/v1/queues/hooks/actions": []byte(tt.action), "older": {}}, "purge", "hooks", "-group", "a b", "-yes")
		if strings.Count(got, "> POST") != tt.deletes || !strings.Contains(got, tt.want) {
			t.Errorf("after %s, want %d requests and %q; got:\n%s", tt.action, tt.deletes, tt.want, got)
		}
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
		if strings.Contains(got, "1 delayed message of group a b in hooks will stay") != tt.reported || !strings.HasSuffix(got, "moved to slow\n") {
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

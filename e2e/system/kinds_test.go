//go:build e2e

package system

import (
	"fmt"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
)

func TestKindIsAClassEverywhere(t *testing.T) {
	t.Parallel()
	s := harness.StartProgram(t, harness.Binary(t), "-sync", "never", "-job-log", "64MiB")
	want := func(what, got string, parts ...string) {
		t.Helper()
		for _, part := range parts {
			if !strings.Contains(got, part) {
				t.Errorf("%s: got\n%s\nwant %q", what, got, part)
			}
		}
		if strings.Contains(got, "hunter2") {
			t.Errorf("%s: got\n%s\nwant no secret", what, got)
		}
	}
	ship := `{"kind": "ship", "params": {"order": 4711, "token": "hunter2"}}`
	lone := `{"kind":"hunter2"}`
	for _, body := range []string{ship, lone, `{"kind":"remind","params":{"user":7}}`} {
		s.MustRun(t, "put", "shop", body)
	}
	s.Talk(t, strings.Repeat("get shop\r\ndelete shop\r\n", 2)+"quit\r\n")

	want("classes", s.MustRun(t, "classes", "shop"), "ship", "remind")
	want("metrics", string(s.Fetch(t, "/metrics?queue=shop")), `class="ship"`)
	want("history", s.MustRun(t, "history", "-class", "ship", "-search", "4711"), "order: 4711")
	want("peek", s.MustRun(t, "peek", "shop", "-class", "remind", "-search", "7"), "user: 7")
	if got := s.API(t, "GET queues/shop/messages/3", nil); got["literal"] != true {
		t.Errorf("got the message %v, want one that the dashboard offers to edit", got)
	}

	// A producer may put an ID into the kind.
	const kinds, maxClasses = 1000, 800
	var commands strings.Builder
	for i := range kinds {
		body := fmt.Sprintf(`{"kind":"sync_%d","params":{}}`, i)
		fmt.Fprintf(&commands, "set ids 0 0 %d\r\n%s\r\nget ids\r\ndelete ids\r\n", len(body), body)
	}
	s.Talk(t, commands.String()+"quit\r\n")
	got := strings.Count(string(s.Fetch(t, "/metrics?queue=ids")), "\nqserver_class_run_seconds_total{")
	if got < maxClasses/2 || got > maxClasses+1 {
		t.Errorf("%d kinds gave %d series, want nearly %d, and one for the rest", kinds, got, maxClasses)
	}
}

//go:build e2e

package dashboard

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"qserver/e2e/support/harness"
)

// TestDashboardEditKeepsBytes replaces "old" with "new" in the editor. Bodies without that word are saved unchanged.
func TestDashboardEditKeepsBytes(t *testing.T) {
	t.Parallel()
	s := harness.StartProgram(t, harness.Binary(t))
	b := openBrowser(t, s)
	b.as(look{"en", "light", false})
	for _, body := range []string{
		"a\r\nb\r\n",
		"\ufeffold\r\nb\r\n",
		"old\ra\r\nb\n\r\r\nold\r",
		"\n␍ ‹CR1›\r\ufffd old",
		"\ufeff" + `{"a":["old",1.0,{}],"b":"x  y"}`,
		`{"a": "old", "b": 1} `,
		"{\r\n\t\"a\": \"old\"\r\n}\r\n",
	} {
		bury(t, s, "mail", body, "failed")
		b.open(fmt.Sprint("message?name=mail&id=", s.First(t, "mail", "dead")))
		b.click("Edit")
		b.until(`(e => e && (e.value = e.value.replaceAll('old', 'new')))(document.querySelector('textarea'))`)
		b.click("Save…")
		b.click("Replace message")
		b.reads("Enqueued as message")
		s.WaitDead(t, "mail", 0)
		want := fmt.Sprintf("VALUE mail 0 %d\r\n%s\r\nEND\r\nDELETED\r\n", len(body), strings.ReplaceAll(body, "old", "new"))
		if got := s.Talk(t, "get mail\r\ndelete mail\r\nquit\r\n"); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

// TestDashboardEditKeepsOptions edits jobs in queues whose defaults differ from the jobs' own options.
func TestDashboardEditKeepsOptions(t *testing.T) {
	t.Parallel()
	s := harness.StartProgram(t, harness.Binary(t))
	b := openBrowser(t, s)
	b.as(look{"en", "light", false})
	b.refused = []string{"404", "409"} // the original has been replaced

	type object = map[string]any
	list := func(queue, state string) []any {
		return s.API(t, "GET queues/"+queue+"/messages?state="+state, nil)["messages"].([]any)
	}
	edit := func(queue, state string) {
		s.API(t, "PATCH queues/"+queue+"/settings", object{"delay": "1h", "ttl": "2h", "priority": 9})
		b.open(fmt.Sprint("message?name=", queue, "&id=", s.First(t, queue, state)))
		b.click("Edit")
		b.until(`(e => e && (e.value = 'new'))(document.querySelector('textarea'))`)
		b.click("Save…")
	}
	confirm := func(result string) {
		b.click("Replace message")
		b.reads(result)
	}

	for _, c := range []struct {
		queue, state string
		job          object
	}{
		{"later", "delayed", object{"delay": "30d", "ttl": "40d", "lease": "90s", "priority": 0,
			"flags": 7, "trace": "t1", "group": "g", "group_limit": 2}},
		{"keyed", "ready", object{"key": "k", "ttl": "40d"}}, // it is replaced in place
	} {
		c.job["body"] = "old"
		s.API(t, "POST queues/"+c.queue+"/messages", c.job)
		before := list(c.queue, c.state)[0].(object)
		if c.job["lease"] != nil && before["lease_ms"] != 90000.0 {
			t.Errorf("%s: lease_ms is %v, want 90000", c.queue, before["lease_ms"])
		}

		edit(c.queue, c.state)
		confirm("Enqueued as message")
		harness.Eventually(t, "only the copy in "+c.queue, func() bool {
			found := list(c.queue, c.state)
			return len(found) == 1 && found[0].(object)["body"] == "new"
		})

		after := list(c.queue, c.state)[0].(object)
		for field := range strings.FieldsSeq("priority flags lease_ms trace group group_limit key") {
			if after[field] != before[field] {
				t.Errorf("%s: %s is %v, want %v", c.queue, field, after[field], before[field])
			}
		}
		for _, field := range []string{"due", "expires"} {
			got, _ := time.Parse(time.RFC3339, fmt.Sprint(after[field])) // zero if it is omitted
			want, _ := time.Parse(time.RFC3339, fmt.Sprint(before[field]))
			if got.Sub(want).Abs() > 10*time.Minute {
				t.Errorf("%s: %s is %v, want %v", c.queue, field, got, want)
			}
		}
	}

	// A newer job survives until the operator has seen it.
	const replaced = "a newer job has replaced this one"
	replace := func(body string) { // in place, so the ID stays
		s.API(t, "POST queues/keyed/messages", object{"body": body, "key": "k", "delay": "0s", "priority": 1024})
	}
	wantShownAndKept := func(state, body string) {
		t.Helper()
		b.until(`document.querySelector('#newer pre')?.textContent === '` + body + `'`)
		if got := list("keyed", state); len(got) != 1 || got[0].(object)["body"] != body {
			t.Errorf("the %s jobs are %v, want only %q", state, got, body)
		}
	}

	edit("keyed", "ready")
	replace("during the confirmation")
	confirm(replaced)
	wantShownAndKept("ready", "during the confirmation")
	b.click("Cancel")

	replace("before a delete")
	b.click("Delete…")
	wantShownAndKept("ready", "before a delete")
	b.click("Cancel")

	s.API(t, "POST queues/keyed/messages", object{"body": "newer", "key": "k"}) // delayed, so it has another ID
	b.click("Save…")
	confirm(replaced)
	wantShownAndKept("delayed", "newer")
	b.click("Cancel")

	// The operator's text is still there, and can now replace the newer job.
	b.click("Save…")
	confirm("Enqueued as message")
	if got := list("keyed", "delayed"); len(got) != 1 || got[0].(object)["body"] != "new" {
		t.Errorf("the delayed jobs are %v, want only the edited one", got)
	}

	s.API(t, "POST queues/ordered/messages", object{"body": "old", "group": "g", "group_limit": "ordered"})
	b.open(fmt.Sprint("message?name=ordered&id=", s.First(t, "ordered", "ready")))
	b.reads("later jobs of its ordered group would overtake it")

	// A worker finishes the job during its edit.
	s.API(t, "POST queues/acked/messages", object{"body": "old"})
	edit("acked", "ready")
	s.Talk(t, "get acked\r\ndelete acked\r\nquit\r\n")
	confirm("Nothing was changed")
	if got := s.State(t, "acked"); got.Items != 0 {
		t.Errorf("after the edit of an acked job, the queue is %+v, want it empty", got)
	}

	// The response is lost, and the operator presses again.
	s.API(t, "POST queues/lost/messages", object{"body": "old"})
	edit("lost", "ready")
	b.until(`(real => window.fetch = async (url, options) => {
		const response = await real(url, options);
		if (options?.method !== 'POST') return response;
		window.fetch = real;
		throw Error('lost');
	})(window.fetch) && true`)
	confirm("You can press the button again")
	confirm("had already been replaced")
	if got := list("lost", "ready"); len(got) != 1 || got[0].(object)["body"] != "new" {
		t.Errorf("after two presses, the jobs are %v, want only the edited one", got)
	}

	// The copy of a dead letter takes the free key, and neither waits nor expires as a new job would.
	s.API(t, "POST queues/failed/messages", object{"body": "old", "key": "k", "ttl": "1h"})
	s.Talk(t, "get failed\r\nset failed/fail/bury 0 0 1\r\nx\r\nquit\r\n")
	edit("failed", "dead")
	confirm("Enqueued as message")
	revived := list("failed", "ready")[0].(object)
	if revived["key"] != "k" {
		t.Errorf("the copy of a dead letter has the key %v, want k", revived["key"])
	}
	if revived["expires"] != nil {
		t.Errorf("the copy of a dead letter expires at %v, want never", revived["expires"])
	}
}

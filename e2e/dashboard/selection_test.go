//go:build e2e

package dashboard

import (
	"fmt"
	"strings"

	"github.com/chromedp/chromedp"

	"qserver/internal/testsupport/harness"
)

// wantButtons opens a page, and compares the labels of its buttons that begin with verb. want separates them with spaces.
func (b *browser) wantButtons(path, verb, want string) {
	b.t.Helper()
	b.open(path)

	const labels = `[...document.querySelectorAll('main button')].map(e => e.textContent)`
	script := fmt.Sprintf(`%s.filter(label => label.startsWith(%q)).join(' ')`, labels, verb)
	got, err := chromedp.Run(b.ctx, chromedp.Evaluate[string](script))
	if err != nil || got != want {
		b.t.Errorf("%s offers %q (error %v), want %q", path, got, err, want)
	}
}

// checkFilteredActions expects a filtered page to offer no action on anything that its filter excludes.
func checkFilteredActions(b *browser, s *harness.Process) {
	s.API(b.t, "PATCH queues/mixed.a/settings", map[string]any{"backoff": "fixed:1h"})
	var commands strings.Builder
	for class, n := range map[string]int{"FooJob": 3, "BarrelJob": 2, "BarJob": 1} {
		for _, outcome := range []string{"fail", "fail/bury"} {
			attempt := set("mixed.a", railsJob(class, 1)) + "get mixed.a\r\n" + set("mixed.a/"+outcome, "boom")
			commands.WriteString(strings.Repeat(attempt, n))
		}
	}
	s.Talk(b.t, commands.String()+set("mixed.ab", "x")+set("mixed.c", "x")+"quit\r\n")

	b.wantButtons("queue?name=mixed.a&search=BarJob", "Purge", "")
	b.wantButtons("queue?name=mixed.a&show=dead", "Purge", "")
	b.wantButtons("queues?group=1&filter=mixed.a", "Pause", "")
	b.wantButtons("queues?group=1&filter=mixed", "Pause", "Pause mixed.*…")
	b.wantButtons("dead?filter=boom", "Delete", "Delete 6… Delete 3… Delete 2… Delete 1…")
	b.wantButtons("dead?filter=bar", "Delete", "Delete 2… Delete 1…")
	b.wantButtons("dead?filter=BarJob&class=FooJob", "Delete", "")

	for page, state := range map[string]string{"dead": "dead", "retries": "retrying"} {
		b.wantButtons(page+"?filter=BarJob", "Delete", "Delete 1…")
		b.click("boom")
		b.shows(".inside tbody tr:only-child", "BarJob")
		b.click("Delete 1…")
		b.click("Delete 1 message")
		b.reads("1 of 1 done.")

		if got := s.API(b.t, "GET queues/mixed.a/count?state="+state, nil)["count"]; got != 5.0 {
			b.t.Errorf("deleting the row of %s left %v jobs, want 5", b.at, got)
		}
	}
}

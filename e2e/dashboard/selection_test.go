//go:build e2e

package dashboard

import (
	"fmt"
	"strings"

	"github.com/chromedp/chromedp"

	"qserver/e2e/support/harness"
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

// wantText expects an element to contain a text already.
func (b *browser) wantText(selector, want string) {
	b.t.Helper()
	if got := b.text(selector); !strings.Contains(got, want) {
		b.t.Errorf("%s: %s says %q, want %q", b.at, selector, got, want)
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
		b.wantText(".samples", "boom")
		b.click("Delete 1 message")
		b.reads("1 of 1 done.")

		if got := s.API(b.t, "GET queues/mixed.a/count?state="+state, nil)["count"]; got != 5.0 {
			b.t.Errorf("deleting the row of %s left %v jobs, want 5", b.at, got)
		}
	}
}

// checkPreview expects listings and confirmations to show why each job matched, and an action to take only what it counted.
func checkPreview(b *browser, s *harness.Process) {
	const order = `{"job_class":"ShipJob","job_id":"j1","arguments":[{"<img>":"<img> 4999"}],"executions":0}`
	const compressed = "\x1f\x8b\x08\x00\x00\x00\x00\x00\x00\x03\xff"
	const match = "<img>: <img> 4999"
	const unread = "1 body could not be fully read"
	s.Talk(b.t, set("orders", compressed)+set("orders", "49990")+strings.Repeat(set("orders", order), 21)+"quit\r\n")
	s.API(b.t, "POST queues/orders/messages", map[string]any{"body": order, "delay": "1h"})

	b.open("queue?name=orders")
	b.click("Purge…")
	b.shows("dialog", "Server "+s.HTTP, "Ready 23 · Reserved 0 · Delayed 1", "Showing 5 of 24")

	b.open("search?search=4999")
	b.shows(".match", match)
	b.reads(unread)

	b.open("queue?name=orders&search=4999")
	b.shows(".match", match)
	b.reads(unread)
	b.click("Select these 20")
	b.click("Move 20…")
	b.shows("dialog", "Ready 20", match, unread)
	b.click("Cancel")

	b.click("Select all matching")
	b.click("Delete 21…")
	b.shows("dialog", "Ready 21", "Showing 5 of 21", match, unread)
	for _, l := range []look{{"en", "dark", true}, {"en", "light", false}} {
		b.as(l)
		for _, fault := range b.faults() {
			b.t.Errorf("the confirmation on %s, %v: %s", b.at, l, fault)
		}
	}

	s.API(b.t, "POST queues/orders/messages", map[string]any{"body": order})
	b.write("21")
	b.click("Delete 21 messages")
	b.reads("21 of 21 done.")
	if got := s.API(b.t, "GET queues/orders", nil)["items"]; got != 4.0 {
		b.t.Errorf("deleting on %s left %v jobs, want 4: the unread, unrelated, delayed and new ones", b.at, got)
	}
}

// checkCountProgress feeds the dialog a slow count, which ends in each possible way. It needs the queue of checkPreview.
func checkCountProgress(b *browser) {
	b.open("queue?name=orders")
	b.until(`(real => window.fetch = async (url, options) => {
		if (!url.includes('/count')) return real(url, options);
		const stream = new TextEncoderStream();
		window.count = {writer: stream.writable.getWriter(), signal: options.signal};
		count.writer.write('{"progress":{"searched":2500,');
		count.writer.write('"total":10000,"count":7}}\n');
		return new Response(stream.readable);
	})(fetch)`)
	endWith := func(text string) {
		b.shows("dialog:has(progress[value='2500'][max='10000'])", "Searched 2,500 of 10,000, found 7")
		b.until(fmt.Sprintf(`count.writer.write(%q) && count.writer.close()`, text))
	}

	b.click("Purge")
	b.click("Cancel")
	b.until(`count.signal.aborted`)

	for end, want := range map[string]string{`{"error":"disk failed"}` + "\n": "disk failed", `{"count":`: "did not finish counting"} {
		b.click("Purge")
		endWith(end)
		b.shows("dialog:not(:has([type=submit], progress))", want)
		b.click("Cancel")
	}

	// If the server has forgotten the selection, the user must confirm a new count.
	b.refused = append(b.refused, "400")
	b.click("Purge")
	endWith(`{"count":1,"states":{"ready":1},"selection":"forgotten"}` + "\n")
	b.click("Purge 1 message")
	b.shows("dialog", "the selection has expired")
	b.click("Count again")
	endWith(`{"count":4,"states":{"ready":3,"delayed":1},"selection":"new"}` + "\n")
	b.shows("dialog", "Purge all 4 messages")
}

// checkResult expects a result to account for every confirmed job, and to survive the second half of a double-click.
func checkResult(b *browser, s *harness.Process) {
	s.Talk(b.t, strings.Repeat(set("busy", "x"), 9)+"quit\r\n")
	b.open("queue?name=busy")
	b.click("Select these 9")
	b.click("Delete 9…")
	b.write("9")

	s.Talk(b.t, strings.Repeat("get busy\r\ndelete busy\r\n", 2)+"quit\r\n")
	b.click("Delete 9 messages")
	b.reads("Recorded in the audit log.")
	b.wantText("dialog", "7 of 9 done. Recorded in the audit log. Skipped 2 that a worker took")

	const center = `(r => [r.x + r.width / 2, r.y + r.height / 2])(document.querySelector('dialog button').getBoundingClientRect())`
	button, err := chromedp.Run(b.ctx, chromedp.Evaluate[[]float64](center))
	if err != nil {
		b.t.Fatal(err)
	}
	for target, at := range map[string][]float64{"button": button, "backdrop": {1, 1}} {
		b.do(chromedp.MouseClickXY(at[0], at[1], chromedp.ClickCount(2)))
		open, err := chromedp.Run(b.ctx, chromedp.Evaluate[bool](`!!document.querySelector('dialog[open]')`))
		if !open {
			b.t.Errorf("a double-click that ends on the %s closed the result (error %v), want it open", target, err)
		}
	}

	b.do(chromedp.MouseClickXY(1, 1))
	b.until(`!document.querySelector('dialog')`)
}

// checkFailedSelectAll expects a failed count to say why, and to keep the ticked rows.
func checkFailedSelectAll(b *browser, s *harness.Process) {
	s.Talk(b.t, strings.Repeat(set("long", "x"), 21)+"quit\r\n")
	b.open("queue?name=long&search=x")
	b.until(`(real => window.fetch = async (url, options) =>
		url.includes('/count') ? new Response('{"error":"disk failed"}\n') : real(url, options))(fetch)`)
	b.click("Select these 20")
	b.click("Select all matching")
	b.shows(".chosen", "disk failed", "Select all matching", "Delete 20…")
}

//go:build e2e

package dashboard

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"

	"qserver/e2e/support/harness"
)

// These checks run at a phone's width. TestActionsTakeWhatWasListed in package admin carries out every combination.

var number = regexp.MustCompile(`\d+`)

// wantDialogsAgree expects the dialog of each button that matches selector to have the button's number.
func (b *browser) wantDialogsAgree(selector string) {
	b.t.Helper()
	buttons := fmt.Sprintf(`[...document.querySelectorAll(%q)].filter(e => /\d…$/.test(e.textContent))`, selector)
	labels, err := chromedp.Run(b.ctx, chromedp.Evaluate[[]string](buttons+`.map(e => e.textContent)`))
	if err != nil || len(labels) == 0 {
		b.t.Fatalf("%s: no button has a number (error %v)", b.at, err)
	}

	for i, label := range labels {
		b.until(fmt.Sprintf(`!%s[%d].click()`, buttons, i))
		b.until(`document.querySelector('dialog [type=submit]')`)
		if got := b.text("dialog [type=submit]"); number.FindString(got) != number.FindString(label) {
			b.t.Errorf("%s: %q asks to confirm %q", b.at, label, got)
		}
		b.until(`!document.querySelector('dialog').close()`)
	}
}

func checkNumbersAgree(t *testing.T, b *browser, s *harness.Process) {
	s.API(t, "PATCH queues/counted/settings", map[string]any{"backoff": "fixed:1h"})
	job, get := railsJob("MailJob", 1), "get counted\r\n"
	failures := set("counted", job) + get + set("counted/fail", "late") + set("counted", job) + get + set("counted/fail/bury", "late")
	s.Talk(t, strings.Repeat(failures, 2)+strings.Repeat(set("counted", job), 3)+"mg counted v T3600\r\nquit\r\n")

	b.as(look{"en", "light", true})
	for _, page := range []string{"dead?filter=counted", "retries?filter=counted", "class?name=counted&class=MailJob"} {
		b.open(page)
		b.wantDialogsAgree("main button")
	}
	for _, state := range []string{"reserved", "delayed", "dead", "ready"} {
		b.open("queue?name=counted&show=" + state)
		b.click("Select these")
		b.wantDialogsAgree(".chosen button")
	}

	// The queue changes while the selection holds the page's updates back.
	s.Talk(t, get+"delete counted\r\n"+strings.Repeat(set("counted", job), 3)+"quit\r\n")
	b.click("Delete 2…")
	b.wantText("dialog", "Delete 1 of 4 ready messages")
	b.wantText("dialog", "changed from 2 to 1")
	b.click("Delete 1 message")
	b.reads("1 of 1 done.")
}

func checkExpiredAreOffered(t *testing.T, b *browser, s *harness.Process) {
	expired := func(class string) string {
		return strings.Replace(set("aged", railsJob(class, 1)), " 0 0 ", " 0 -1 ", 1)
	}
	failed := set("aged", railsJob("MailJob", 1)) + "get aged\r\n" + set("aged/fail/bury", "no")
	s.Talk(t, strings.Repeat(failed, 20)+strings.Repeat(expired("MailJob"), 3)+strings.Repeat(expired("OtherJob"), 2)+"quit\r\n")
	s.WaitDead(t, "aged", 25)

	b.as(look{"en", "light", true})
	b.open("queue?name=aged&show=dead")
	b.click("Select these 20")
	b.click("Select all matching")
	b.click("Move 25…")
	b.shows("dialog", "Move 20 of 25 dead letters", "Skipping 5 of the 25", "Move 20 messages")
	b.wantNoFaults()

	b.open("class?name=aged&class=MailJob")
	b.click("Redrive 23…")
	b.shows("dialog", "Redrive 20 of 25 dead letters", "Skipping 3 of the 23")
	b.click("Include 3 expired…")
	b.click("Redrive 23 messages")
	b.reads("23 of 23 done.")

	b.open("class?name=aged&class=OtherJob")
	b.click("Redrive 2…")
	b.shows("dialog:not(:has([type=submit]))", "Skipping 2 of the 2")
	b.click("Include 2 expired…")
	b.click("Redrive 2 messages")
	b.reads("2 of 2 done.")
	s.WaitDead(t, "aged", 0)
}

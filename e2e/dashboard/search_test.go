//go:build e2e

package dashboard

import (
	"time"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/chromedp"
)

// checkIgnoringCase searches the jobs of startShop, and deletes those of slowClass.
func checkIgnoringCase(b *browser) {
	b.open("dead?filter=4711")
	b.click("Search jobs for “4711”")
	b.shows("tr", similarClass, "Dead")

	b.open("search?search=reportjob")
	b.reads("4 shown")
	b.alter("search", "delete r.ignore_case") // as from an older leader
	b.shows("main:not(:has(table))", "cannot ignore case")
	b.click("Match case")
	b.shows(".none", "No messages match", "Try a complete word", "Ignoring case may")

	b.open("queue?name=shop&search=reportjob")
	b.reads("3 shown")
	b.alter("/messages", "r.messages = Array(20).fill(r.messages[0]); r.next = '?after=x'") // a full page offers to select all matches
	b.click("Select these 20")
	b.click("Select all matching")
	b.click("Delete 3…")
	b.shows("dialog", "ignoring case", "3 "+slowClass)
	b.write("3")
	b.click("Delete 3 messages")
	b.reads("3 of 3 done.")
}

// checkJobLogFilter selects attempts of startShop, in a zone other than the server's.
func checkJobLogFilter(b *browser) {
	if _, err := chromedp.Call(b.ctx, emulation.SetTimezoneOverride, emulation.SetTimezoneOverrideParams{TimezoneID: "Asia/Tokyo"}); err != nil {
		b.t.Fatal(err)
	}
	apply := func(field, text string) {
		b.until(`!(window.oldField = document.getElementById('` + field + `')).focus()`)
		b.write(text + "\r")
		b.until(`!oldField.isConnected`)
	}
	b.open("job-log?outcome=handled&search=usermailer&colour=red")
	b.shows(".jobs li:only-child", "Job ID job4711", "handled failure", "GMT+9")
	b.shows(".caution", "ignored", "results: colour")
	b.alter("job-log", "delete r.ignored") // as from 1.4
	b.shows(".caution", "results: outcome, ignore_case")

	b.open("job-log?outcome=failed,handled,dead,abandoned")
	apply("since", "2h")
	b.updatePicture("job-log")
	apply("error", "smtp")
	b.shows(".jobs li:only-child", "SMTP 421")

	hourAgo := time.Now().Add(-time.Hour)
	typed := hourAgo.In(time.FixedZone("", 9*3600)).Format(time.TimeOnly)
	apply("until", typed)
	b.until(`new URLSearchParams(location.search).get('until') === '` + hourAgo.UTC().Format(time.RFC3339) + `'`)
	b.shows(".none", "Try a longer period")

	apply("since", "2026-03-01 23:00")
	apply("until", "1:00")
	b.until(`document.getElementById('until').value === '2026-03-02 01:00'`)

	b.refused = []string{"400"}
	apply("since", "2026-02-30")
	b.shows("main:has(#since) [role=alert]", "2026-02-30")
}

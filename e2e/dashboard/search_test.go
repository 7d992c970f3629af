//go:build e2e

package dashboard

import (
	"fmt"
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
	b.click("Match case")
	b.shows(".none", "No messages match", "Try a complete word", "Ignoring case may")

	b.open("queue?name=shop&search=reportjob")
	b.reads("3 shown")
	b.alter("/messages", "r.messages = Array(20).fill(r.messages[0]); r.next = '?after=x'") // a full page offers to select all matches
	b.click("Select these 20")
	b.click("Select all matching")
	b.click("Delete 3…")
	b.shows("dialog", "ignoring case", "3 "+slowClass, "3 (class)")
	b.write("3")
	b.click("Delete 3 messages")
	b.reads("3 of 3 done.")
}

func (b *browser) inZone(name string) {
	b.t.Helper()
	if _, err := chromedp.Call(b.ctx, emulation.SetTimezoneOverride, emulation.SetTimezoneOverrideParams{TimezoneID: name}); err != nil {
		b.t.Fatal(err)
	}
}

// enter replaces the text of a field, and keeps that element as oldField.
func (b *browser) enter(field, text string) {
	b.t.Helper()
	b.until(`!(window.oldField = document.getElementById('` + field + `')).focus()`)
	b.write(text)
}

// checkJobLogFilter selects attempts of startShop, in a zone other than the server's.
func checkJobLogFilter(b *browser) {
	b.inZone("Asia/Tokyo")
	apply := func(field, text string) {
		b.enter(field, text+"\r")
		b.until(`!oldField.isConnected`)
	}
	b.open("job-log?outcome=handled&search=usermailer&colour=red")
	b.shows(".jobs li:only-child", "Job ID job4711", "handled failure", "GMT+9")
	b.shows(".caution", "ignored", "results: colour")
	b.alter("job-log", `r.jobs[0].attempts.unshift({...r.jobs[0].attempts.at(-1), outcome: 'canceled', error: 'batch_canceled'})`)
	b.shows(".jobs li:only-child", "enqueued", "its batch was canceled")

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
	b.shows(".coverage", "nothing for this period", "It begins at")

	apply("since", "2026-03-01 23:00")
	apply("until", "1am")
	b.until(`document.getElementById('until').value === '2026-03-02 01:00'`)

	b.refused = []string{"400"}
	apply("since", "2 moons")
	b.shows("main:has(#since) [role=alert]", "2 moons")
}

// checkTypedTimes expects the Job log page to read times as qserver history does, in a zone with daylight saving time.
func checkTypedTimes(b *browser) {
	b.inZone("Europe/Berlin")
	b.open("job-log?until=2025-12-01T00:00:00Z")
	b.enter("since", "2025-10-26 2:30\r")
	b.until(`oldField.validationMessage.includes('+02:00 for before the change, or +01:00')`)
	b.enter("since", "2025-10-26 2:30 +02:00\r")
	b.until(`!oldField.isConnected`)
	b.shows(".filters", "Since (GMT+2)", "Until (GMT+1)")

	b.enter("error", "smtp") // a search must not discard what has not been applied yet
	b.enter("filter", "4711")
	b.reads("Matching whole words")
	b.until(`document.getElementById('error').value === 'smtp'`)

	b.until(`import(new URL('time_text.js', document.querySelector('[rel=modulepreload]').href)).then(m => window.parseTime = m.parseTime)`)
	b.until(`window.parseTime`)
	const now = "2025-10-26T13:30:00Z" // 14:30 on the day when the clocks go back
	for text, want := range map[string]string{
		"2 days ago":               "2 days",
		"now":                      "0s",
		"2 PM":                     "2025-10-26T13:00:00Z",
		"１５：００":                    "2025-10-25T13:00:00Z",
		"noon":                     "2025-10-26T11:00:00Z",
		"12am":                     "2025-10-25T22:00:00Z",
		"today":                    "2025-10-25T22:00:00Z",
		"yesterday at 2pm":         "2025-10-25T12:00:00Z",
		"9:15am yesterday":         "2025-10-25T07:15:00Z",
		"Dec 30 14:00":             "2024-12-30T13:00:00Z",
		"2025/1/2":                 "2025-01-01T23:00:00Z",
		"23:00 UTC":                "2025-10-25T23:00:00Z",
		"2:30 -0330":               "2025-10-26T06:00:00Z",
		"2025-01-02T03:04:05.678Z": "2025-01-02T03:04:05.678Z",
		"30 Sept 14:00:05 GMT+2":   "2025-09-30T12:00:05Z",
		"2 Oct 14:00:05 GMT-3:30":  "2025-10-02T17:30:05Z",
		"10月2日 14:00:05 UTC":       "2025-10-02T14:00:05Z",
		"2025-01-02T03:04-05:00":   "2025-01-02T08:04:00Z",
		"2:30 -05:00":              "2025-10-26T07:30:00Z",
		"2025-01-02 14:00-05:00":   "2025-01-02T19:00:00Z",
		"2025-01-02 09:00-10:00":   "This is ambiguous",
		"14:00-15:00":              "This is ambiguous",
		"yesterday 9:00 - 10:00":   "This is ambiguous",
		"1:59":                     "2025-10-25T23:59:00Z",
		"3:00":                     "2025-10-26T02:00:00Z",
		"2:00":                     "A change of the clocks",
		"2025-03-30 2:30":          "A change of the clocks",
		"2025-02-30":               "Enter a duration",
		"2":                        "Enter a duration",
		"13pm":                     "Enter a duration",
		"24:00":                    "Enter a duration",
		"14:00 CST":                "Enter a duration",
	} {
		script := fmt.Sprintf(`try { parseTime(%q, Date.parse(%q)) } catch (e) { e.message.match(/^A change of the clocks|^Enter a duration|^This is ambiguous|.*/)[0] }`, text, now)
		if got, err := chromedp.Run(b.ctx, chromedp.Evaluate[string](script)); err != nil || got != want {
			b.t.Errorf("%q: got %q, %v, want %q", text, got, err, want)
		}
	}
}

// checkDisplayedTime pastes an attempt's time into the form, in a zone that is displayed as an abbreviation.
func checkDisplayedTime(b *browser) {
	b.inZone("America/New_York")
	b.open("job-log")
	b.until(`window.shownAt = document.querySelector('.attempt time')?.dateTime`)
	b.enter("since", b.text(".attempt time")+"\r")
	b.until(`new URLSearchParams(location.search).get('since') === shownAt.slice(0, 19) + 'Z'`)
}

// checkJobLogStaysLive waits for an update of the navigation, which the form must not hold back.
func checkJobLogStaysLive(b *browser) {
	b.open("job-log")
	b.until(`window.oldNavigation = document.querySelector('#rail ul')`)
	b.until(`!oldNavigation.isConnected && document.querySelector('.live.once')`)
}

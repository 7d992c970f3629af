//go:build e2e

package dashboard

import (
	"fmt"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"

	"qserver/e2e/support/harness"
)

// TestDashboardFailures follows a queue that fails 40 % of its jobs from the overview to their errors.
func TestDashboardFailures(t *testing.T) {
	t.Parallel()
	s := harness.StartProgram(t, harness.Binary(t))
	const class = "<img src=x onerror=alert()>Job"
	job := fmt.Sprintf(`{"job_class":%q,"job_id":"1","arguments":[]}`, class)
	attempt := func(queue, end, reason string) string {
		commands := fmt.Sprintf("set %s 0 0 %d\r\n%s\r\nget %[1]s\r\n", queue, len(job), job)
		if end == "" {
			return commands + "delete " + queue + "\r\n"
		}
		return commands + fmt.Sprintf("set %s/%s 0 0 %d\r\n%s\r\n", queue, end, len(reason), reason)
	}
	round := strings.Repeat(attempt("mail", "", ""), 3) + attempt("mail", "fail/ack", "HTTP 503 from https://a.example/x\n<b>at line 7</b>") +
		attempt("mail", "fail/delay=3600", "timeout")
	s.Talk(t, strings.Repeat(round, 20)+attempt("mail", "fail/ack", "HTTP 503 from https://b.example/x")+attempt("mail", "", "")+
		attempt("mail", "fail/ack", "HTTP 503 from https://a.example/y\n<b>at line 9</b>")+attempt("mail", "", "")+attempt("mail", "", "")+"quit\r\n")

	b := openBrowser(t, s)
	b.as(look{"en", "light", false})
	b.open("")
	b.reads("Jobs in mail are failing: 42 failed attempts")
	b.reads("Most frequent error: HTTP 503 from https://a.example/‹path›")
	b.until(`(cells => /^(39|40|41)%$/.test(cells.Failed) && cells.Retries === '20')(Object.fromEntries([...document.querySelector('tbody tr').cells].map(
		(cell, i) => [document.querySelector('thead tr').cells[i].textContent, cell.textContent])))`)

	// The chart ends with the values that stand above it, while these change.
	b.open("queue?name=mail&show=delayed")
	b.reads("% of recent attempts")
	b.until(`document.querySelector('td.why')?.textContent === 'timeout'`)
	const fact = `(name => [...document.querySelectorAll('.facts dt')].find(e => e.textContent === name).nextSibling.textContent)`
	const charted = `[...document.querySelectorAll('.strips .values b')].map(e => e.textContent)`
	s.Talk(t, attempt("mail", "", "")+"quit\r\n") // the others may be over a minute old
	for _, when := range []string{"true", fact + `('Out') !== '0/s'`} {
		b.until(when + ` && ` + charted + `.slice(0, 3).join() === ['In', 'Out', 'Failure rate'].map(` + fact + `).join()`)
	}

	b.open("retries")
	b.reads(class + " · mail")
	b.click("Failures22")
	b.reads("22 handled failures of 2 kinds")
	b.reads(class + " · mail")
	b.click("HTTP 503 from https://a.example/")
	b.reads("https://a.example/y\n<b>at line 9</b>")
	b.until(`!document.querySelector('main :is(img, pre b, button)')`)
	for _, l := range []look{{"ja", "dark", true}, {"en", "light", false}} {
		b.as(l)
		group := s.API(t, "GET failures", nil)["failures"].([]any)[0].(map[string]any)["id"].(string)
		for _, path := range []string{"", "queues?sort=failure_rate", "queue?name=mail&show=delayed", "failures?group=" + group} {
			b.open(path)
			for _, fault := range b.faults() {
				t.Errorf("%s, %v: %s", path, l, fault)
			}
		}
	}
	b.do(chromedp.Navigate(b.base + "failures?plain=1"))
	b.reads(class)
}

//go:build e2e

package dashboard

import (
	"fmt"
	"net/url"
	"strings"
	"testing"
)

// TestDashboardRetries follows a failing queue from the overview to its retries, and acts on each group.
func TestDashboardRetries(t *testing.T) {
	t.Parallel()
	s := startFollower(t)
	s.API(t, "PATCH queues/mail/settings", map[string]any{"backoff": "fixed:1h"})
	s.API(t, "POST queues/mail/messages", map[string]any{"body": "later", "delay": "1h"})
	const markup = "HTTP 503 <img src=x onerror=alert()>"
	for why, n := range map[string]int{markup: 4, "HTTP 404": 2, "": 1} {
		s.Talk(t, strings.Repeat(fmt.Sprintf("set mail 0 0 3\r\njob\r\nget mail\r\nset mail/fail 0 0 %d\r\n%s\r\n", len(why), why), n)+"quit\r\n")
	}
	b := openBrowser(t, s)
	b.as(look{"en", "light", false})
	b.open("")
	b.reads("Jobs in mail are failing: 7 failed attempts")
	b.reads("Most frequent error: " + markup)
	for _, l := range []look{{"ja", "dark", true}, {"en", "light", false}} {
		b.as(l)
		for _, path := range []string{"", "queue?name=mail&show=delayed", "retries?name=mail&error=" + url.QueryEscape(markup)} {
			b.open(path)
			for _, fault := range b.faults() {
				t.Errorf("%s, %v: %s", path, l, fault)
			}
		}
	}
	b.open("queue?name=mail")
	b.reads("Most attempts have been failing")

	b.open("retries?name=mail") // the group without an error
	b.until(`document.querySelectorAll('.inside tbody tr').length === 1`)
	for _, action := range []string{"Retry 4", "Bury 2", "Delete 1"} {
		b.open("retries")
		b.click(action + "…")
		b.click(action + " message")
		b.click("Done")
	}
	b.reads("No retries")
	b.alter("/retries", "r.partial = true")
	b.reads("Not all retries were counted")
	if q := s.API(t, "GET queues/mail", nil); q["ready"] != 4.0 || q["dead"] != 2.0 || q["delayed"] != 1.0 {
		t.Errorf("want 4 ready, 2 dead and 1 delayed: %v", q)
	}
}

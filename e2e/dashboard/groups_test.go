//go:build e2e

package dashboard

import (
	"net/url"
	"strings"
	"testing"
)

// TestDashboardGroups finds a flooding and a held group, and deletes the flood.
func TestDashboardGroups(t *testing.T) {
	t.Parallel()
	s := startFollower(t)
	s.API(t, "PATCH queues/mail/settings", map[string]any{"backoff": "fixed:1h", "group_limit": 2})
	const markup = "<img src=x onerror=alert()> 注文&7"
	s.Talk(t, "set mail 0 0 3\r\njob\r\nget mail\r\ndelete mail\r\nquit\r\n") // a first attempt that fails would be a problem of its own
	for _, key := range []string{"paid", "shipped"} {
		s.API(t, "POST queues/mail/messages", map[string]any{"body": key, "group": markup, "group_limit": "ordered", "key": key})
	}
	s.Talk(t, "get mail\r\nset mail/fail 0 0 8\r\nHTTP 503\r\n"+strings.Repeat("set mail/group=tenant42 0 0 6\r\nimport\r\n", 52)+"quit\r\n")
	s.API(t, "POST queues/mail/take", map[string]any{"count": 3, "lease": "1h"})

	b := openBrowser(t, s)
	for _, l := range []look{{"ja", "dark", true}, {"en", "light", false}} {
		b.as(l)
		for _, path := range []string{"queue?name=mail&group=" + url.QueryEscape(markup), "message?name=mail&id=3"} {
			b.open(path)
			b.reads(markup)
			for _, fault := range b.faults() {
				t.Errorf("%s, %v: %s", path, l, fault)
			}
		}
	}
	b.reads("shipped")
	b.reads("Job key")

	b.open("queue?name=mail")
	b.reads("51 messages waiting behind group limits. 1 group is held by a retry.")
	rows := strings.Join(strings.Fields(b.text(".groups tbody")), " ")
	if want := "tenant42 50 2 2 at its limit " + markup + " 1 0 ordered held by a retry Message 2 · Due "; !strings.HasPrefix(rows, want) || !strings.HasSuffix(rows, "HTTP 503") {
		t.Errorf("the groups are %q, want %q, a time and the error", rows, want)
	}
	b.click("Filter by group name")
	b.write(markup + "\r")
	b.reads("Only group “" + markup)
	b.reads("1 shown")
	b.click("tenant42")
	b.reads("Only group “tenant42”")
	b.click("Select these 20")
	b.click("Select all matching")
	b.click("Delete 50…")
	b.write("50")
	b.click("Delete 50 messages")
	b.click("Done")
	b.reads("Nothing to show")
	if q := s.API(t, "GET queues/mail", nil); q["ready"] != 1.0 || q["reserved"] != 2.0 || q["delayed"] != 1.0 {
		t.Errorf("want 1 ready, 2 reserved and 1 delayed: %v", q)
	}
}

//go:build e2e

package dashboard

import (
	"fmt"
	"strings"
	"testing"

	"qserver/internal/testsupport/harness"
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
		b.click("Edit and enqueue")
		b.until(`(e => e && (e.value = e.value.replaceAll('old', 'new')))(document.querySelector('textarea'))`)
		b.click("Enqueue as a new message")
		b.reads("is then deleted.")
		b.click("Enqueue")
		b.reads("Enqueued as message")
		s.WaitDead(t, "mail", 0)
		want := fmt.Sprintf("VALUE mail 0 %d\r\n%s\r\nEND\r\nDELETED\r\n", len(body), strings.ReplaceAll(body, "old", "new"))
		if got := s.Talk(t, "get mail\r\ndelete mail\r\nquit\r\n"); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

//go:build e2e

package dashboard

import (
	"fmt"
	"io"
	"strings"
	"testing"

	"qserver/internal/testsupport/harness"
)

// TestDashboardShowsWorkers checks that a name stays text, and that slots on shared connections count as workers.
func TestDashboardShowsWorkers(t *testing.T) {
	t.Parallel()
	s := harness.StartProgram(t, harness.Binary(t))
	b := openBrowser(t, s)
	b.as(look{"en", "light", false})
	name := "<b>web-1</b> &amp; " + strings.Repeat("x", 180)
	s.Talk(t, fmt.Sprintf("ms mail/setname %d\r\n%s\r\n", len(name), name)+
		strings.Repeat("ms mail 1\r\na\r\nmg mail v T3600\r\n", 2)+"md mail/bury\r\nquit\r\n")
	for _, page := range []string{"workers", "queue?name=mail&show=reserved", "queue?name=mail&show=dead", "message?name=mail&id=1", "message?name=mail&id=2"} {
		b.open(page)
		b.reads(name)
		b.until("document.documentElement.scrollWidth <= innerWidth")
	}

	const get = "mg shared v T3600 Lt=3600000,slots=10 Pprocess=a\r\n"
	s.Talk(t, strings.Repeat("ms shared 1\r\na\r\n", 3)+"quit\r\n")
	io.WriteString(harness.MustDial(t, s.Addr), strings.Repeat(get, 3))
	b.open("workers")
	b.reads("3 of 3 workers are busy")
	io.WriteString(harness.MustDial(t, s.Addr), get)
	b.reads("3 of 10 workers are busy")
}

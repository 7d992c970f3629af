//go:build e2e

package dashboard

import (
	"fmt"
	"io"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
)

// TestDashboardShowsWorkers checks that a name stays text, that slots on shared connections count as workers, and that
// workers that wait for a store are shown.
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

	showsStoreWaits(t, s, b)
	cancelsRunningJob(t, s, b)
}

// cancelsRunningJob cancels message 2, which is the only reserved one in the queue mail.
func cancelsRunningJob(t *testing.T, s *harness.Process, b *browser) {
	b.open("message?name=mail&id=2")
	b.click("Cancel job")
	b.reads("Cancel the running job 2 in mail?")
	b.click("Cancel job")
	b.until("document.querySelector('dialog [role=status]')?.textContent")

	const want = "ready=0 reserved=0 delayed=0 dead=1"
	if got := s.Talk(t, "me mail\r\nquit\r\n"); !strings.Contains(got, want) {
		t.Errorf("after the cancellation: got %q, want %q", got, want)
	}
}

// showsStoreWaits checks that each page says why a worker waits.
func showsStoreWaits(t *testing.T, s *harness.Process, b *browser) {
	name := "<b>web-1</b>" + strings.Repeat("x", 180)
	fmt.Fprintf(harness.MustDial(t, s.Addr), "ms mail/setname %d Pwaiting=database\r\n%s\r\n", len(name), name)
	for _, page := range []string{"", "queue?name=mail", "workers"} {
		b.open(page)
		b.reads(name + " is waiting for the database")
		b.until("document.documentElement.scrollWidth <= innerWidth")
	}

	io.WriteString(harness.MustDial(t, s.Addr), "ms mail/setname 5 Pwaiting=redis\r\nweb-2\r\n")
	b.reads("and 1 more worker are waiting for the database or Redis")
	b.open("queues")
	b.reads("2 waiting for the database or Redis")
}

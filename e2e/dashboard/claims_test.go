//go:build e2e

package dashboard

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"qserver/e2e/support/harness"
)

// TestDashboardShowsWhatHappens checks, in one browser, the pages whose claims a user acts on.
func TestDashboardShowsWhatHappens(t *testing.T) {
	t.Parallel()
	s := harness.StartProgram(t, harness.Binary(t), "-job-log", "1MiB")
	first := openBrowser(t, s)

	for _, check := range []struct {
		name string
		run  func(*testing.T, *browser, *harness.Process)
	}{
		{"edits", checkEditsAreRefused},
		{"taps", checkBatchTaps},
		{"pause", checkPauseOfEnqueues},
		{"errors", checkErrorsOfOneClass},
		{"download", checkFailedDownload},
		{"year", checkYear},
		{"numbers", checkNumbersAgree},
		{"expired", checkExpiredAreOffered},
		{"changes", checkChangesAreMarked},
		{"dead edit", checkEditOfDeadLetter},
		{"workers", checkWorkersFitOnPhone},
	} {
		t.Run(check.name, func(t *testing.T) {
			b := newTab(t, first.ctx, s)
			b.as(look{"en", "light", false})
			check.run(t, b, s)
		})
	}
}

func checkEditsAreRefused(t *testing.T, b *browser, s *harness.Process) {
	for _, sample := range []string{"celery-task", "laravel-job", "laravel-encrypted", "symfony-php", "symfony-base64"} {
		body, err := os.ReadFile("../../jobs/jobinfo/testdata/" + sample + ".txt")
		if err != nil {
			t.Fatal(err)
		}
		s.API(t, "POST queues/"+sample+"/messages", map[string]any{"body": string(body)})

		b.open(fmt.Sprint("message?name=", sample, "&id=", s.First(t, sample, "ready")))
		b.shows("#forms + p", "its job would not run with the edited text", "delete this job")
		if tabs := b.text("#forms"); strings.Contains(tabs, "Edit") {
			t.Errorf("%s: the page offers %q, want no edit", sample, tabs)
		}
	}
}

func checkEditOfDeadLetter(t *testing.T, b *browser, s *harness.Process) {
	bury(t, s, "edited", "x", "failed")
	old := s.First(t, "edited", "dead")
	b.open(fmt.Sprint("message?name=edited&id=", old))
	b.click("Edit")
	b.click("Save…")
	b.wantText("dialog", "a worker can run it immediately")
	b.click("Replace message")
	b.reads("Enqueued as message")

	b.open(fmt.Sprint("job-log?id=", old))
	b.click(fmt.Sprint("by message ", s.First(t, "edited", "ready")))
	b.reads(fmt.Sprint("replaces message ", old))
}

// checkChangesAreMarked expects a headline to follow the server, and a phone to say that the rows below it do not.
func checkChangesAreMarked(t *testing.T, b *browser, s *harness.Process) {
	b.as(look{"en", "light", true})
	bury(t, s, "changing", "x", "first error")
	b.open("dead?filter=changing")
	headline := b.text("h1")
	b.until(`!!(now => Date.now = () => now() + 60e3)(Date.now)`) // makes an update due

	bury(t, s, "changing", "x", "second error")
	b.until(`!document.querySelector('.resort').hidden`)
	if got := b.text("h1"); got == headline {
		t.Errorf("the headline still says %q", got)
	}
	b.wantText(".live", "List changed")
	b.wantNoFaults()

	b.click("The list has changed")
	b.reads("second error")
	b.wantText(".live", "Live")

	b.open("search?search=x")
	b.wantText(".live", "As of")
}

func checkWorkersFitOnPhone(t *testing.T, b *browser, s *harness.Process) {
	const queue = "notifications_transactional_high_priority"
	const name = "shop-worker-7d9f8c6b5d-x2x4q:4711"
	job := set(queue, railsJob("Billing::SendInvoiceReminderJob", 1)) + "get " + queue + "\r\n"
	work := fmt.Sprintf("ms %s/setname %d\r\n%s\r\n", queue, len(name), name) + job + set(queue+"/fail/bury", "no") + job
	s.Talk(t, work+"quit\r\n")
	fmt.Fprint(harness.MustDial(t, s.Addr), work)

	b.as(look{"en", "light", true})
	b.open("workers")
	b.shows("table[aria-label=Connections]:has(.badge.stop)", name, "SendInvoiceReminderJob")
	b.shows("table[aria-label^=Disconnected]:has(.badge.stop)", name)
	b.wantNoFaults()
}

func (b *browser) wantNoFaults() {
	b.t.Helper()
	for _, fault := range b.faults() {
		b.t.Errorf("%s: %s", b.at, fault)
	}
}

// tap presses the middle of the button with this text, whatever lies on top of it.
func (b *browser) tap(text string) {
	b.t.Helper()
	at, err := chromedp.Run(b.ctx, chromedp.Evaluate[[]float64](`(e => {
		e.scrollIntoView({block: 'center'});
		const box = e.getBoundingClientRect();
		return [box.x + box.width / 2, box.y + box.height / 2];
	})([...document.querySelectorAll('main button')].find(e => e.textContent === `+strconv.Quote(text)+`))`))
	if err != nil {
		b.t.Fatalf("%s: %s: %v", b.at, text, err)
	}
	b.do(chromedp.MouseClickXY(at[0], at[1]))
}

func checkBatchTaps(t *testing.T, b *browser, s *harness.Process) {
	s.Talk(t, "add reports/callback=b 0 0 1\r\nc\r\n"+strings.Repeat("set rows/join=reports:b 0 0 1\r\nm\r\n", 3)+"quit\r\n")

	for language, actions := range map[string][]string{
		"en": {"Close batch", "Abort batch", "Cancel batch", "Delete batch"},
		"ja": {"バッチをクローズ", "バッチを中断", "バッチのジョブを削除", "バッチを削除"},
	} {
		b.as(look{language, "light", true})
		for _, action := range actions {
			b.open("batches")
			b.tap(action + "…")
			b.until(`document.querySelector('dialog[open]')`)
			if got := b.text("dialog [type=submit]"); got != action {
				t.Errorf("a tap on %q offers %q", action, got)
			}
		}
	}

	b.as(look{"en", "light", true})
	b.open("batches")
	for _, fault := range b.faults() {
		t.Error(fault)
	}
	b.click("Cancel batch…")
	b.until(`document.querySelector('dialog [type=submit]').disabled`)
	b.write("3")
	b.click("Cancel batch")
	b.reads("The batch is canceled")
}

func checkPauseOfEnqueues(t *testing.T, b *browser, s *harness.Process) {
	s.API(t, "POST queues/intake/messages", map[string]any{"body": "x"})
	s.API(t, "POST queues/intake/pause", map[string]any{"what": "enqueue", "reason": "migration"})

	b.open("queues")
	b.reads("refuses new jobs")
	b.open("queue?name=intake")
	b.reads("new jobs are refused, and deliveries continue")
	b.click("Resume…")
	b.reads("intake accepts new jobs again")
	b.open("")
	b.reads("new jobs are refused, and deliveries continue")
}

func checkErrorsOfOneClass(t *testing.T, b *browser, s *harness.Process) {
	for _, status := range []string{"2", "3", "3"} {
		bury(t, s, "scripts", "x", "exit status "+status)
	}

	b.open("dead?filter=scripts")
	b.click("exit status")
	b.reads("exit status 2")
	b.click("exit status 3")
	b.reads("Only messages that contain “exit status 3”")
	b.click("Select these 2")
	b.click("Redrive 2…")
	b.click("Redrive 2")
	b.reads("2 of 2 done")
	s.WaitDead(t, "scripts", 1)
}

func checkFailedDownload(t *testing.T, b *browser, s *harness.Process) {
	s.API(t, "POST queues/files/messages", map[string]any{"body": "x"})
	b.open("queue?name=files")
	b.until(`(window.fetch = () => Promise.reject(Error('cut')), true)`)
	b.click("Download")
	b.reads("Download failed: The server is not responding")
}

func checkYear(t *testing.T, b *browser, s *harness.Process) {
	s.API(t, "POST queues/renewals/messages", map[string]any{"body": "x", "delay": "730d"})
	b.open("queue?name=renewals&show=delayed")
	b.until(fmt.Sprintf(`/ (%d|%d) /.test(document.querySelector('tbody time').textContent)`, time.Now().Year()+1, time.Now().Year()+2))
}

// TestDashboardServersWithoutQuorum kills two of three nodes while the third shows the page.
func TestDashboardServersWithoutQuorum(t *testing.T) {
	t.Parallel()
	prod := harness.NewProduction(t)
	prod.Start()
	survivor := prod.Follower()

	b := openBrowser(t, survivor)
	b.as(look{"en", "light", false})
	b.refused = []string{"401", "502", "503", "ERR_INCOMPLETE_CHUNKED_ENCODING"} // the events end with the leader
	b.open("servers")
	b.reads("3 of 3 nodes are up")

	for _, node := range prod.Nodes {
		if node != survivor {
			node.Kill()
		}
	}
	b.reads("No leader")

	b.open("servers")
	b.reads("No leader")
	b.until(`document.querySelectorAll('tbody .node').length === 3`)
}

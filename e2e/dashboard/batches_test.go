//go:build e2e

package dashboard

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"

	"qserver/e2e/support/harness"
)

// TestDashboardBatches closes a batch whose queue does not exist yet, deletes its member, and reads the result.
func TestDashboardBatches(t *testing.T) {
	t.Parallel()
	s := harness.StartProgram(t, harness.Binary(t))
	s.API(t, "POST queues/reports/messages", map[string]any{"body": "finish", "callback": "<b>7&"})
	s.API(t, "POST queues/rows/messages", map[string]any{"body": "member", "join": "reports:<b>7&"})
	s.API(t, "POST queues/rows/messages", map[string]any{"body": "bystander"})

	b := openBrowser(t, s)
	b.as(look{"en", "light", false})
	b.open("message?name=rows&id=1")
	b.reads("reports:<b>7&")
	b.reads("cannot be edited")

	b.open("batches")
	b.reads("0 of 1 done")
	b.reads("1 member in rows")
	for _, fault := range b.faults() {
		t.Error(fault)
	}
	b.click("Close batch…")
	b.click("Close batch")
	b.click("Done")
	b.reads("closed")

	s.API(t, "POST queues/rows/take", map[string]any{"lease": "1h"})
	b.click("rows")
	b.reads("Only members of batch")
	b.until("document.querySelector('#s-reserved[aria-current]')")
	b.click("Ready")
	b.reads("No members found in this state")
	if page := b.text("main"); strings.Contains(page, "bystander") || strings.Contains(page, "Purge") {
		t.Errorf("the members' page has a job outside the batch, or offers a whole purge: %s", page)
	}

	s.API(t, "DELETE queues/rows/running/1", nil)
	s.API(t, "POST queues/reports/take", map[string]any{"wait": "30s", "lease": "1h"})
	b.open("message?name=reports&id=3")
	b.reads("0 of 1 done, 0 dead, 1 removed")
	b.reads("cannot be edited")
}

// TestDashboardFailingBatch follows the link to a batch's dead members, and then aborts and cancels the closed batch.
func TestDashboardFailingBatch(t *testing.T) {
	t.Parallel()
	s := harness.StartProgram(t, harness.Binary(t))
	const bury = "set rows/join=reports:b 0 0 6\r\nbroken\r\nget rows\r\nset rows/fail/bury 0 0 4\r\nboom\r\n"
	s.Talk(t, "add reports/callback=b 0 0 1\r\nc\r\n"+strings.Repeat(bury, 3)+
		"set slow/join=reports:b 0 0 1\r\nm\r\nset slow 0 0 1\r\nx\r\ndelete reports/callback=b/close\r\nquit\r\n")

	b := openBrowser(t, s)
	b.as(look{"en", "light", false})
	b.open("batches")
	b.until(`!document.querySelector('.shares .go') && document.querySelector('.shares .wait').style.width === '75%'`)
	b.click("3 dead")
	b.reads("3 members in rows")
	b.click("rows")
	b.reads("broken")

	b.open("batches")
	b.click("Abort batch…")
	b.click("Abort batch")
	b.click("Done")
	b.reads("aborted")

	b.click("Cancel batch…")
	b.reads("members (1 now) are permanently removed")
	b.reads("Cancel batch reports:b?")
	b.until(`document.querySelector('dialog code').textContent.includes('/cancel?id=')`)
	b.click("Cancel batch")
	b.reads("The batch is canceled")
	b.click("Done")
	b.reads("No unfinished batches")

	b.open("queue?name=slow")
	b.click("Purge…")
	b.click("Move 1 ready…")
	b.until(`document.querySelector('#to')?.value === 'slow.held'`)
	b.click("Move 1")
	b.click("Done")
	if got := s.State(t, "slow.held"); got.Ready != 1 {
		t.Errorf("got %+v, want the bystander in the holding queue", got)
	}
}

func TestDashboardBatchCanceledInPart(t *testing.T) {
	t.Parallel()
	users := filepath.Join(t.TempDir(), "users")
	harness.WriteAccounts(t, users, "root", "secret", "ann", "secret")
	accounts, err := os.ReadFile(users)
	if err == nil {
		err = os.WriteFile(users, append(bytes.TrimSpace(accounts), ":put=reports count=*\n"...), 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	s := harness.StartProgram(t, harness.Binary(t), "-auth-file", users)
	s.Talk(t, "set login 0 0 11\r\nroot secret\r\nadd reports/callback=b 0 0 1\r\nc\r\n"+
		"set reports/join=b 0 0 1\r\nm\r\nset rows/join=reports:b 0 0 1\r\nm\r\nquit\r\n")

	b := openBrowser(t, s)
	b.as(look{"en", "light", false})
	b.refused = []string{"401", "403"}
	b.do(chromedp.Navigate(b.base + "batches"))
	b.login("ann", "secret")
	b.click("Cancel batch…")
	b.write("2")
	b.click("Cancel batch")
	b.reads("for the members in rows")
	b.click("Done")
	b.reads("1 removed")
	if row := b.text("tbody"); !strings.Contains(row, "canceled") || strings.Contains(row, "Abort") {
		t.Errorf("got %q, want a canceled batch that cannot be aborted", row)
	}
}

//go:build e2e

package dashboard

import (
	"strings"
	"testing"

	"qserver/internal/testsupport/harness"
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

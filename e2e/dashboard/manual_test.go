//go:build e2e

package dashboard

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/chromedp/cdproto/input"
	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"qserver/e2e/support/harness"
)

// TestManual reads the manual without a login, through the documented nginx sub-path.
// The tests of admin/manual follow the links of all pages, and manual_prose_test.go checks the prose that this test relies on.
func TestManual(t *testing.T) {
	t.Parallel()
	users := filepath.Join(t.TempDir(), "users")
	harness.WriteAccounts(t, users, "ann", "secret of ann")
	s := harness.StartProgram(t, harness.Binary(t), "-auth-file", users, "-admin-hosts", browserHost)
	b := visitByName(t, harness.StartNginx(t, s, "../../docs/dashboard.md"), "qserver/", "docs")
	b.refused = nil

	checkManualLinks(b)
	checkManualSearch(b)
	checkManualCopy(b)
	checkManualOnPhone(b)

	b.check()
	b.refused = []string{"401"}
	b.click("Dashboard")
	b.until(`document.querySelector('.login a[href=docs]')?.textContent === 'Manual'`)
	b.login("ann", "secret of ann")
	b.click("More")
	b.click("Manual")
	b.reads(manualTitle)
}

// checkManualLinks fetches every link of the open page.
func checkManualLinks(b *browser) {
	b.until(`Promise.all([...new Set([...document.links].filter(a => a.host === location.host).map(a => a.pathname))]
		.map(path => fetch(path, {method: 'HEAD'}))).then(all => window.responses = all)`)
	b.until(`window.responses?.length > 50 && responses.every(r => r.ok)`)
}

func checkManualSearch(b *browser) {
	b.click("Search the manual")
	b.write(strings.ToLower(searchedHeading) + kb.Enter)
	b.until(`document.querySelector('article mark') && document.readyState === 'complete'`)
	b.click(b.text("article a"))
	b.until(fmt.Sprintf(`document.querySelector(':target')?.textContent === %q`, searchedHeading))
}

// checkManualCopy pastes a copied block into a field. The browser's host is no secure context, so it lacks navigator.clipboard.
func checkManualCopy(b *browser) {
	b.open("docs/queues")
	b.until(`!navigator.clipboard && document.querySelector('.copyable:has(.language-console) button')`)
	b.click("Copy")
	b.until(`document.activeElement.textContent.startsWith('Cop')`)

	b.click("Search the manual")
	paste := input.DispatchKeyEventParams{Type: input.DispatchKeyEventTypeKeyDown, Commands: []string{"paste"}}
	if _, err := chromedp.Call(b.ctx, input.DispatchKeyEvent, paste); err != nil {
		b.t.Fatal(err)
	}
	b.until(`document.activeElement.value === document.querySelector('pre').textContent.match(/^\$ (.*)/)[1]`)

	b.click("Next: ")
	b.until(`!location.pathname.endsWith('/queues')`)
}

// checkManualOnPhone opens pages with diagrams, screenshots, wide tables, long names and code.
func checkManualOnPhone(b *browser) {
	pages := []string{"concepts.md", "dashboard", "metrics", "repository/clients/go", "?q=qserver_queue", "decisions/"}
	for i, page := range pages {
		b.as(look{"en", []string{"light", "dark"}[i%2], true})
		b.open("docs/" + page)
		b.until(`[...document.images].every(image => image.naturalWidth > 0)`)
		b.until(`[...document.querySelectorAll('table')].every(table => table.scrollWidth <= table.clientWidth)`)
		for _, fault := range b.faults() {
			b.t.Errorf("%s: %s", page, fault)
		}
	}
}

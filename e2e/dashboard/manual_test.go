//go:build e2e

package dashboard

import (
	"net/url"
	"path/filepath"
	"slices"
	"testing"

	"github.com/chromedp/cdproto/input"
	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"qserver/e2e/support/harness"
)

// manualSearches has messages as the program prints them, and tasks, each with the page that a reader needs.
var manualSearches = []struct{ query, page string }{
	{"data directory in use: /var/lib/qserver is open in process 4121; stop that process first", "troubleshooting"},
	{"SERVER_ERROR object too large for cache", "troubleshooting"},
	{"SERVER_ERROR out of memory storing object (disk full)", "troubleshooting"},
	{"CLIENT_ERROR bad data chunk", "troubleshooting"},
	{`level=WARN msg="TLS handshake failed" remote=10.0.0.7:51234 error=EOF`, "troubleshooting"},
	{"/srv/cluster/log: written by a newer qserver (cluster format 3; this version reads up to 2)", "troubleshooting"},
	{"no majority has confirmed this server's clock: nothing expires until one does", "clocks"},
	{"this server does not accept the host name in the request: add it to -admin-hosts", "security"},
	{"the backup omits corrupt messages: stop the server and run qserver check", "backup"},
	{"this server's records have diverged from the cluster's", "troubleshooting"},
	{"-max-item-size", "flags"},
	{`qserver_queue_messages{queue="mail",state="ready"}`, "metrics"},
	{"how do I restore a backup", "backup"},
	{"change a user's password", "security"},
	{"run a job every night with cron", "recurring"},
	{"migrating from Sidekiq", "rails-migration"},
	{"promote a slave to master", "replication"},
	{"rate limit a queue", "queues"},
	{"defrag to free disk space", "capacity"},
	{"replace a failed cluster node", "init"},
}

// TestManual reads the manual without a login, through the documented nginx sub-path.
// The tests of admin/manual follow the links of all pages.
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
	b.reads("The qserver manual")
}

// checkManualLinks fetches every link of the open page.
func checkManualLinks(b *browser) {
	b.until(`Promise.all([...new Set([...document.links].filter(a => a.host === location.host).map(a => a.pathname))]
		.map(path => fetch(path, {method: 'HEAD'}))).then(all => window.responses = all)`)
	b.until(`window.responses?.length > 50 && responses.every(r => r.ok)`)
}

func checkManualSearch(b *browser) {
	b.click("Search the manual")
	b.write("rotate a password" + kb.Enter)
	b.until(`document.querySelector('article mark') && document.readyState === 'complete'`)
	b.click(b.text("article a"))
	b.until(`document.querySelector(':target')?.textContent === 'Rotate a password'`)

	const firstThree = `[...document.querySelectorAll('article a')].slice(0, 3).map(a => a.pathname)`
	for _, tt := range manualSearches {
		b.open("docs?q=" + url.QueryEscape(tt.query))
		got, err := chromedp.Run(b.ctx, chromedp.Evaluate[[]string](firstThree))
		if err != nil || !slices.Contains(got, "/qserver/docs/"+tt.page) {
			b.t.Errorf("%q finds %v (%v), want %s", tt.query, got, err, tt.page)
		}
	}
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

//go:build e2e

package dashboard

import (
	"fmt"
	"path/filepath"
	"testing"

	"github.com/chromedp/chromedp"

	"qserver/e2e/support/harness"
)

// visitByName opens a page in a browser that reaches a local address by a host name, over plain HTTP.
func visitByName(t *testing.T, address, prefix, page string) *browser {
	t.Helper()
	b := openBrowser(t, &harness.Process{HTTP: browserHost + ":" + harness.PortOf(address)})
	b.base, b.at, b.refused = b.base+prefix, page, []string{"401"}
	b.as(look{"en", "light", false})
	b.do(chromedp.Navigate(b.base + page))
	return b
}

// TestDashboardByHostName logs in, follows events and pagination, acts and logs out, directly and through the documented nginx sub-path.
func TestDashboardByHostName(t *testing.T) {
	t.Parallel()
	for name, prefix := range map[string]string{"direct": "", "nginx": "qserver/"} {
		t.Run(name, func(t *testing.T) {
			users := filepath.Join(t.TempDir(), "users")
			harness.WriteAccounts(t, users, "ann", "secret of ann")
			s := harness.StartProgram(t, harness.Binary(t), "-auth-file", users, "-admin-hosts", browserHost, "-key-options=off")
			queues := []string{"..", "a%2Fb"} // browsers and proxies rewrite these in a path
			for _, queue := range queues {
				s.API(t, "POST queue/messages?name="+queue, map[string]any{"body": "hello"})
			}
			address := s.HTTP
			if prefix != "" {
				address = harness.StartNginx(t, s, "../../docs/dashboard.md")
			}
			b := visitByName(t, address, prefix, "queues?filter=a")
			b.login("ann", "secret of ann")
			b.until(fmt.Sprintf(`location.href === %q`, b.base+"queues?filter=a"))
			b.reads("a/b")

			b.until(`(new EventSource('api/v1/events').addEventListener('summary', () => window.gotEvent = true), true)`)
			b.until(`window.gotEvent`)

			for _, queue := range queues {
				b.open("queue?name=" + queue)
				b.click("Pause…")
				b.write("deploy")
				b.click("Pause")
				harness.Eventually(t, "the pause of "+queue, func() bool { return s.API(t, "GET queue?name="+queue, nil)["paused"] != nil })
			}

			b.open("queue?name=..")
			b.click("What to do")
			b.until(fmt.Sprintf(`location.href === %q`, b.base+"docs/alerts#qserverpaused"))
			b.shows(":target", "QserverPaused")

			b.open("queues")
			b.until(`fetch('api/v1/queues?limit=1').then(r => r.json()).then(p => fetch(p.next)).then(r => r.json()).then(p => window.second = p)`)
			b.until(`window.second?.queues[0].name === 'a/b'`)

			b.click("Sign out")
			b.until(fmt.Sprintf(`location.href.startsWith(%q)`, b.base+"login"))
		})
	}
}

func TestDashboardProxiedWithoutUsers(t *testing.T) {
	t.Parallel()
	const advice = "start it with -auth-file"
	for flag, pages := range map[string]map[string]string{
		"-insecure=false": {"": advice},
		"-insecure":       {"": "jobs", "queues": "jobs", "queue?name=jobs": "jobs", "message?name=jobs&id=1": advice},
	} {
		t.Run(flag, func(t *testing.T) {
			s := harness.StartProgram(t, harness.Binary(t), "-admin-hosts", browserHost, flag)
			s.EnqueueJob(t, "hello")
			b := visitByName(t, harness.StartNginx(t, s, "../../docs/dashboard.md"), "qserver/", "")
			for page, want := range pages {
				b.open(page)
				b.reads(want)
			}
		})
	}
}

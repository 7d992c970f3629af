//go:build e2e

package dashboard

import (
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"qserver/e2e/support/harness"
)

// browseManyQueues starts a server with 10,000 queues and a browser for it.
func browseManyQueues(t testing.TB) *browser {
	t.Helper()
	s := harness.StartProgram(t, harness.Binary(t))
	var commands strings.Builder
	for i := range 10_000 {
		fmt.Fprintf(&commands, "set tenant.%05d 0 0 1\r\nx\r\n", i)
	}
	s.Talk(t, commands.String()+"quit\r\n")
	b := openBrowser(t, s)
	b.as(look{"en", "light", false})
	return b
}

const firstPaint = `performance.getEntriesByName('first-contentful-paint')[0]?.startTime`

func TestDashboardManyQueues(t *testing.T) {
	t.Parallel()
	b := browseManyQueues(t)
	for _, path := range []string{"", "queues"} {
		b.open(path)
		b.reads("10,000 queues")
		b.until(firstPaint)
	}
	b.click("Search queues")
	b.write("09999")
	b.reads("1 of 10,000 queues")
	b.until(`document.querySelectorAll('tbody a.row').length === 1`)
}

// BenchmarkTargetDashboardFirstPaint requires a first paint within 500 ms with 10,000 queues, in the best of five loads.
func BenchmarkTargetDashboardFirstPaint(b *testing.B) {
	tab := browseManyQueues(b)
	tab.open("") // warm the browser's cache
	for b.Loop() {
		for name, path := range map[string]string{"overview": "", "queues": "queues"} {
			fastest := math.Inf(1)
			for range 5 {
				tab.open(path)
				tab.reads("10,000 queues")
				tab.until(firstPaint)
				took, err := chromedp.Run(tab.ctx, chromedp.Evaluate[float64](firstPaint))
				if err != nil {
					b.Fatal(err)
				}
				fastest = min(fastest, took)
			}
			b.ReportMetric(fastest, name+"-ms")
			if fastest > 500 {
				b.Errorf("%s: first paint after %.0f ms, want at most 500", name, fastest)
			}
		}
	}
}

// BenchmarkTargetDashboardLiveUpdate requires an open page to show a change within 20 s.
func BenchmarkTargetDashboardLiveUpdate(b *testing.B) {
	s := harness.StartProgram(b, harness.Binary(b))
	s.EnqueueJob(b, "x")
	tab := openBrowser(b, s)
	tab.as(look{"en", "light", false})
	tab.open("queue?name=jobs")
	tab.patience = 20 * time.Second
	for ready := 2; b.Loop(); ready++ {
		s.EnqueueJob(b, "x")
		tab.reads(fmt.Sprint("Ready ", ready))
	}
}

//go:build e2e

package dashboard

import (
	"flag"
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/cdproto/cdp"
	"github.com/chromedp/cdproto/heapprofiler"
	"github.com/chromedp/cdproto/runtime"
	"github.com/chromedp/chromedp"
	"golang.org/x/sys/unix"

	"qserver/e2e/support/harness"
)

var (
	viewers  = flag.Int("viewers", 3, "number of open dashboard tabs in the viewer test and benchmark")
	viewTime = flag.Duration("viewers.time", 10*time.Second, "how long the viewer benchmark measures")
)

// used returns how much time of a core a process has taken so far, and its memory without files, in MiB.
func used(t testing.TB, pid int) (cpu time.Duration, memory float64) {
	t.Helper()
	var now unix.Timespec
	if err := unix.ClockGettime(int32(^pid)<<3|2, &now); err != nil { // the process's clock of its CPU time, see clock_getcpuclockid(3)
		t.Fatal(err)
	}
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		t.Fatal(err)
	}
	_, anonymous, _ := strings.Cut(string(status), "RssAnon:")
	var kB float64
	if _, err := fmt.Sscan(anonymous, &kB); err != nil {
		t.Fatal(err)
	}
	return time.Duration(now.Nano()), kB / 1024
}

// openViewers opens -viewers tabs on s, and sends the same traffic to s and the others until the test ends.
func openViewers(t testing.TB, s *harness.Process, others ...*harness.Process) []*browser {
	t.Helper()
	s.Talk(t, "set tenant.000 0 0 5\r\nhello\r\nquit\r\n") // must exist before its page opens
	end := make(chan struct{})
	var shop sync.WaitGroup
	t.Cleanup(func() { close(end); shop.Wait() })
	shop.Go(func() {
		for i := 0; ; i++ {
			select {
			case <-end:
				return
			case <-time.After(100 * time.Millisecond):
			}
			queue := fmt.Sprintf("tenant.%03d", i%100)
			for _, s := range append(others, s) {
				s.Talk(t, strings.Repeat("set "+queue+" 0 0 5\r\nhello\r\n", 2)+"get "+queue+"\r\ndelete "+queue+"\r\nquit\r\n")
			}
		}
	})

	first := openBrowser(t, s)
	var tabs []*browser
	for i := range *viewers {
		b := first
		if i > 0 {
			b = newTab(t, first.ctx, s, chromedp.WithNewBrowserContext()) // as another browser has it: six connections, and no files yet
		}
		b.as(look{"en", "light", false})
		b.open([]string{"", "queues", "queue?name=tenant.000", "workers", "recurring", "dead"}[i%6])
		tabs = append(tabs, b)
	}
	return tabs
}

// TestDashboardViewers checks that several open tabs keep updating under traffic, without console errors.
func TestDashboardViewers(t *testing.T) {
	t.Parallel()
	for _, b := range openViewers(t, harness.StartProgram(t, harness.Binary(t))) {
		for range 2 {
			b.until(fmt.Sprintf(`document.querySelector('.clock').textContent !== %q`, b.text(".clock")))
		}
	}
}

// BenchmarkTargetDashboardViewers bounds the memory growth of the server and the tabs, and the CPU cost of the viewers.
// That cost is the difference from a second server with the same traffic and no viewers.
func BenchmarkTargetDashboardViewers(b *testing.B) {
	s, alone := harness.StartProgram(b, harness.Binary(b)), harness.StartProgram(b, harness.Binary(b))
	tabs := openViewers(b, s, alone)
	heaps := func() (all []float64) {
		for _, tab := range tabs {
			if _, err := chromedp.Call(tab.ctx, heapprofiler.CollectGarbage, cdp.Empty{}); err != nil {
				b.Fatal(err)
			}
			heap, err := chromedp.Call(tab.ctx, runtime.GetHeapUsage, cdp.Empty{})
			if err != nil {
				b.Fatal(err)
			}
			all = append(all, heap.UsedSize/(1<<20))
		}
		return all
	}
	time.Sleep(*viewTime / 5) // until the first figures have been drawn anew
	for b.Loop() {
		young := heaps()
		before, grown := used(b, s.Cmd.Process.Pid)
		beforeAlone, _ := used(b, alone.Cmd.Process.Pid)
		time.Sleep(*viewTime)
		after, memory := used(b, s.Cmd.Process.Pid)
		afterAlone, _ := used(b, alone.Cmd.Process.Pid)
		old := heaps()

		share := 100 * float64((after-before)-(afterAlone-beforeAlone)) / float64(*viewTime)
		b.Logf("%d viewers for %v cost the server %.2f %% of a core; its memory went from %.1f to %.1f MiB", *viewers, *viewTime, share, grown, memory)
		if share > 1 || memory > grown+16 {
			b.Error("want at most 1% of a core and 16 MiB of growth")
		}
		for i, tab := range tabs {
			b.Logf("%q: its heap went from %.2f to %.2f MiB", tab.at, young[i], old[i])
			if old[i] > young[i]+2 {
				b.Errorf("%q: the heap grew by more than 2 MiB", tab.at)
			}
		}
	}
}

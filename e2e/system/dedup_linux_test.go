//go:build e2e

package system

import (
	"flag"
	"fmt"
	"os"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
)

var dedupIDs = flag.Int("dedup.ids", 1_000_000, "dedup IDs in BenchmarkTargetDedup")

const dedupTargetMiB = 150

func TestDedup(t *testing.T) { testDedup(t, 3000) }

// BenchmarkTargetDedup reports the first server's CPU time per enqueue and removal, and the peak anonymous memory of any server.
func BenchmarkTargetDedup(b *testing.B) {
	testDedup(b, *dedupIDs, "-ulim", "64MiB", "-memory", "64MiB") // the defaults, which the harness lowers
}

// testDedup sends messages with distinct dedup IDs through a queue, kills the server, and repeats some IDs to its successor.
func testDedup(t testing.TB, ids int, args ...string) {
	scenario(t, "restart", func(t testing.TB) {
		s := harness.StartNode(t, args...)
		r := &dedupRun{t: t, ids: ids, servers: []*harness.Process{s}}
		r.fill(s)
		s.Kill()
		s.Start()
		r.report(r.cpuSeconds(s), "restart-CPU-s")
		r.verify(s)
	})
	scenario(t, "slave", func(t testing.TB) {
		master := harness.StartNode(t, append(args, "-sid", "1")...)
		slave := harness.StartNode(t, append(args, "-sid", "2", "-mhost", "127.0.0.1", "-mport", master.HTTPPort())...)
		r := &dedupRun{t: t, ids: ids, servers: []*harness.Process{master, slave}}
		r.fill(master)
		master.Kill()
		harness.MustRun(t, "promote", "-force", "-admin", slave.HTTP)
		r.verify(slave)
	})
	if _, benchmark := t.(*testing.B); !benchmark {
		return // the client does not retry, and a loaded machine causes elections
	}
	scenario(t, "cluster", func(t testing.TB) {
		c, r := startMembers(t, append(args, "-cluster-timeout", "3s")...), &dedupRun{t: t, ids: ids}
		for _, m := range c.list {
			r.servers = append(r.servers, m.Process)
		}
		leader := c.leader()
		r.fill(leader.Process)
		leader.Kill()
		r.verify(c.leader().Process)
	})
}

type dedupRun struct {
	t       testing.TB
	ids     int
	servers []*harness.Process
	peakKiB float64
}

func (r *dedupRun) fill(s *harness.Process) {
	harness.MustRun(r.t, "set", "q", "dedup_window=24h", "-admin", s.HTTP)
	r.offer(s, 1, true, "CPU-µs/new")
	harness.MustDial(r.t, s.Addr).Do("set other 0 0 1\r\nx\r\n", "STORED")
	for _, s := range r.servers {
		harness.Eventually(r.t, "replication", func() bool { return s.Stat("other_items") == 1 })
	}
}

func (r *dedupRun) verify(s *harness.Process) {
	r.offer(s, 1+r.ids/100_000, false, "CPU-µs/duplicate")
	harness.MustDial(r.t, s.Addr).Do("add other/dedup=new 0 0 1\r\nx\r\n", "STORED")
	r.report(r.peakKiB/1024, "anon-MiB")
	if _, benchmark := r.t.(*testing.B); benchmark && r.peakKiB > dedupTargetMiB<<10 {
		r.t.Errorf("a server took %.0f MiB, want at most %d", r.peakKiB/1024, dedupTargetMiB)
	}
}

// offer enqueues every stride-th ID in pipelined batches, and acks the messages if the IDs are new.
func (r *dedupRun) offer(s *harness.Process, stride int, isNew bool, unit string) {
	c, start := harness.MustDial(r.t, s.Addr), r.cpuSeconds(s)
	for id := 0; id < r.ids; {
		var adds []byte
		n := 0
		for ; n < 500 && id < r.ids; n, id = n+1, id+stride {
			adds = fmt.Appendf(adds, "add q/dedup=%036d 0 0 100\r\n%0100d\r\n", id, id)
		}
		if isNew {
			r.exchange(c, string(adds), n, "STORED")
			r.exchange(c, strings.Repeat("get q\r\ndelete q\r\n", n), n, "VALUE", "0", "END", "DELETED")
		} else {
			r.exchange(c, string(adds), n, "NOT_STORED")
		}
		for _, s := range r.servers {
			if s.Running() {
				r.peakKiB = max(r.peakKiB, r.proc(s, "status", "RssAnon:", 0))
			}
		}
	}
	r.report((r.cpuSeconds(s)-start)*1e6/float64(r.ids/stride), unit)
}

// exchange sends commands and expects n replies, whose lines have these prefixes.
func (r *dedupRun) exchange(c *harness.Conn, commands string, n int, prefixes ...string) {
	if _, err := c.Write([]byte(commands)); err != nil {
		r.t.Fatal(err)
	}
	for range n {
		for _, want := range prefixes {
			if line, err := c.Line(); !strings.HasPrefix(line, want) {
				r.t.Fatalf("got %q, %v; want %s", line, err, want)
			}
		}
	}
}

func (r *dedupRun) report(value float64, unit string) {
	if b, ok := r.t.(*testing.B); ok {
		b.ReportMetric(value, unit)
	}
}

func (r *dedupRun) cpuSeconds(s *harness.Process) float64 {
	const utime, stime, ticks = 11, 12, 100
	return (r.proc(s, "stat", ")", utime) + r.proc(s, "stat", ")", stime)) / ticks
}

// proc returns the n-th field after label in one of the server's files under /proc.
func (r *dedupRun) proc(s *harness.Process, file, label string, n int) (value float64) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/%s", s.Pid, file))
	if _, rest, found := strings.Cut(string(text), label); found {
		_, err = fmt.Sscan(strings.Fields(rest)[n], &value)
	}
	if err != nil {
		r.t.Fatal(err)
	}
	return value
}

//go:build e2e

package system

import (
	"bytes"
	"crypto/rand"
	"flag"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"qserver/e2e/support/harness"
)

var (
	importJobs   = flag.Int("import.jobs", 1_000_000, "jobs that BenchmarkTargetImport imports, a multiple of 1,000")
	importRounds = flag.Int("import.rounds", 3, "rounds of BenchmarkTargetKeyedImport")
)

// BenchmarkTargetImport undoes the purge of a queue with jobs of 1 KB, while clients use other queues.
func BenchmarkTargetImport(b *testing.B) {
	b.Run("server", func(b *testing.B) { measureImport(b, harness.StartNode(b, defaultSizes...)) })
	b.Run("cluster", func(b *testing.B) { measureImport(b, harness.StartProduction(b, defaultSizes...).Leader()) })
}

func measureImport(b *testing.B, s *harness.Process) {
	const batch = 1000
	c := s.Connect(b)
	random := make([]byte, 500)
	for range *importJobs / batch {
		var sets bytes.Buffer
		for range batch {
			rand.Read(random)
			fmt.Fprintf(&sets, "set mail 0 0 1000\r\n%x\r\n", random)
		}
		if _, err := sets.WriteTo(c); err != nil || !gotLines(b, c, "STORED", batch) {
			b.Fatal("the backlog is incomplete: ", err)
		}
	}

	file := filepath.Join(b.TempDir(), "backup")
	s.MustRun(b, "backup", file)
	s.MustRun(b, "purge", "mail", "-yes")
	syscall.Sync()

	cmd := exec.Command(harness.Binary(b), "import", file, "-yes")
	cmd.Env = append(harness.Environ(), s.Env()...)
	var with, without latencies
	var took time.Duration
	without.measure(b, s, func() { time.Sleep(10 * time.Second) })
	with.measure(b, s, func() {
		start := time.Now()
		if out, err := cmd.CombinedOutput(); err != nil {
			b.Fatalf("import: %v: %s", err, out)
		}
		took = time.Since(start)
	})
	if count, err := c.Count("mail"); count != *importJobs {
		b.Errorf("the queue has %d jobs, %v, want %d", count, err, *importJobs)
	}

	b.ReportMetric(0, "ns/op")
	b.ReportMetric(took.Seconds(), "import-s")
	b.ReportMetric(float64(cmd.ProcessState.SysUsage().(*syscall.Rusage).Maxrss)/1024, "import-RSS-MiB")
	b.ReportMetric(p99(with.all), "p99-ms-with")
	b.ReportMetric(p99(without.all), "p99-ms-without")
	b.ReportMetric(slices.Max(with.all).Seconds()*1000, "max-ms-with")
	b.ReportMetric(slices.Max(without.all).Seconds()*1000, "max-ms-without")
}

// BenchmarkTargetKeyedImport compares imports of keyed, grouped jobs: one that fits in the server's memory, and one that
// is eight times as large.
func BenchmarkTargetKeyedImport(b *testing.B) {
	const small, large = 25_000, 200_000
	rounds := *importRounds
	backups := map[int]string{small: backupOfKeyedJobs(b, small), large: backupOfKeyedJobs(b, large)}

	cpu := make(map[int][]float64) // of the command and the server, in µs per job
	rss := make(map[int][]float64) // of the command, in MiB
	for range rounds {
		for jobs, file := range backups {
			s := harness.StartNode(b, defaultSizes...)
			cmd := exec.Command(harness.Binary(b), "import", file, "-yes")
			cmd.Env = append(harness.Environ(), s.Env()...)
			if out, err := cmd.CombinedOutput(); err != nil || !bytes.Contains(out, fmt.Appendf(nil, "\n%d jobs imported", jobs)) {
				b.Fatalf("import: %v: %s", err, out)
			}

			seconds := (&dedupRun{t: b}).cpuSeconds(s) + (cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()).Seconds()
			cpu[jobs] = append(cpu[jobs], seconds*1e6/float64(jobs))
			rss[jobs] = append(rss[jobs], float64(cmd.ProcessState.SysUsage().(*syscall.Rusage).Maxrss)/1024)
			s.Kill()
		}
	}

	b.ReportMetric(0, "ns/op")
	for unit, figures := range map[string]map[int][]float64{"CPU-µs/job": cpu, "import-RSS-MiB": rss} {
		slices.Sort(figures[small])
		slices.Sort(figures[large])
		ratio := figures[large][rounds/2] / figures[small][rounds/2]

		b.Logf("%s: %d jobs %.0f, %d jobs %.0f", unit, small, figures[small], large, figures[large])
		b.ReportMetric(ratio, unit+"-ratio")
		if ratio > 1.5 {
			b.Errorf("the large import takes %.2f times the %s of the small one, want at most 1.5", ratio, unit)
		}
	}
}

// backupOfKeyedJobs returns a backup of jobs of 100 bytes in 1,000 groups, each with its own key.
func backupOfKeyedJobs(b *testing.B, jobs int) string {
	s := harness.StartNode(b, defaultSizes...)
	defer s.Kill()

	const batch = 1000
	c := s.Connect(b)
	for range jobs / batch {
		var sets bytes.Buffer
		for group := range batch {
			fmt.Fprintf(&sets, "set mail/group=%d/key=%s 0 0 100\r\n%s\r\n", group, rand.Text(), strings.Repeat("x", 100))
		}
		if _, err := sets.WriteTo(c); err != nil || !gotLines(b, c, "STORED", batch) {
			b.Fatal("the backlog is incomplete: ", err)
		}
	}

	file := filepath.Join(b.TempDir(), "backup")
	s.MustRun(b, "backup", file)
	return file
}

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
	"syscall"
	"testing"
	"time"

	"qserver/internal/testsupport/harness"
)

var importJobs = flag.Int("import.jobs", 1_000_000, "jobs that BenchmarkTargetImport imports, a multiple of 1,000")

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

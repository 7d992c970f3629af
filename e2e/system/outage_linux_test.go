//go:build e2e

package system

import (
	"fmt"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
)

// containerSizes are the defaults in a container of 128 MiB.
var containerSizes = []string{"-ulim", "64MiB", "-max-held", "10000", "-memory", "24MiB", "-body-memory", "24MiB", "-max-item-size", "13MiB"}

// BenchmarkTargetOutage reports the peak anonymous memory of a server whose jobs all fail with a stack trace, and of its restart after a kill.
func BenchmarkTargetOutage(b *testing.B) {
	const targetMiB = 102 // leaves a fifth of the container to the page cache
	for _, c := range []struct{ jobs, errorBytes int }{{60_000, 2000}, {120_000, 4000}, {300_000, 20}} {
		b.Run(fmt.Sprintf("%dx%d", c.jobs, c.errorBytes), func(b *testing.B) {
			report := func(phase string, peak float64) {
				if b.ReportMetric(peak, phase+"-anon-MiB"); peak == 0 || peak > targetMiB {
					b.Errorf("the %s took %.0f MiB, want at most %d", phase, peak, targetMiB)
				}
			}
			s := harness.StartNode(b, containerSizes...)
			enqueueBatches(b, s, c.jobs/1000, 1000, 100)
			outage := sampleMemory(s)
			failJobs(b, s, c.jobs, c.errorBytes)
			s.Kill()
			report("outage", outage())
			s.Launch()
			restart := sampleMemory(s)
			if !s.Ready() {
				b.Fatalf("qserver did not start:\n%s", s.Output())
			}
			report("restart", restart())
			if got := s.State(b, "q").Delayed; int(got) != c.jobs {
				b.Errorf("%d jobs wait for their retry, want %d", got, c.jobs)
			}
		})
	}
}

func failJobs(b *testing.B, s *harness.Process, jobs, errorBytes int) {
	const pipelined = 100
	c := harness.MustDial(b, s.Addr)
	batch := strings.Repeat(fmt.Sprintf("get q/open\r\nset q/fail/delay=3600 0 0 %d\r\n%s\r\n", errorBytes, strings.Repeat("e", errorBytes)), pipelined)
	for range jobs / pipelined {
		if _, err := c.Write([]byte(batch)); err != nil {
			b.Fatal(err)
		}
		for range pipelined {
			_, _, ok, err := c.Value()
			if line, _ := c.Line(); !ok || line != "STORED" {
				b.Fatalf("found a job: %v, %v; its failure got %q", ok, err, line)
			}
		}
	}
}

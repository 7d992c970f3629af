//go:build e2e

package system

import (
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
)

var batchMembers = flag.Int("batch.members", 1_000_000, "jobs in BenchmarkTargetBatch, a multiple of 500")

// BenchmarkTargetBatch compares the server's peak anonymous memory and CPU time for the members of one batch with those
// for as many plain jobs. All jobs are enqueued before the first is taken.
func BenchmarkTargetBatch(b *testing.B) {
	const rounds = 3
	mib := make(map[bool][]float64) // by whether the jobs are members
	seconds := make(map[bool][]float64)
	for round := range rounds {
		membersFirst := round%2 == 1
		for _, asBatch := range []bool{membersFirst, !membersFirst} {
			peakMiB, cpuSeconds := costOfBacklog(b, asBatch)
			mib[asBatch] = append(mib[asBatch], peakMiB)
			seconds[asBatch] = append(seconds[asBatch], cpuSeconds)
		}
	}

	compare := func(unit string, figures map[bool][]float64, target float64) {
		plain := slices.Sorted(slices.Values(figures[false]))
		members := slices.Sorted(slices.Values(figures[true]))
		ratio := members[rounds/2] / plain[rounds/2]

		b.Logf("%s: plain jobs %.2f, members %.2f", unit, plain, members)
		b.ReportMetric(ratio, unit+"-ratio")
		if ratio > target {
			b.Errorf("members take %.2f times the %s of plain jobs, want at most %v", ratio, unit, target)
		}
	}
	b.ReportMetric(0, "ns/op")
	compare("anon-MiB", mib, 1.1)
	compare("CPU-s", seconds, 1.3)
}

// costOfBacklog fills and drains a queue of a new server with jobs of 100 bytes, and returns what its whole life cost.
func costOfBacklog(b *testing.B, asBatch bool) (peakMiB, cpuSeconds float64) {
	s := harness.StartNode(b, defaultSizes...)
	defer os.RemoveAll(s.Dir)
	peak := peakMemory(s)
	c := s.Connect(b)

	body := strings.Repeat("x", 100)
	forEachJob := func(request string, replies ...string) {
		const depth = 500
		requests := strings.Repeat(request, depth)
		for range *batchMembers / depth {
			fmt.Fprint(c, requests)
			for i := range depth * len(replies) {
				if !gotLines(b, c, replies[i%len(replies)], 1) {
					b.FailNow()
				}
			}
		}
	}

	if asBatch {
		c.Do("add reports/callback=import 0 0 1\r\nx\r\n", "STORED")
		forEachJob("set rows/join=reports:import 0 0 100\r\n"+body+"\r\n", "STORED")
		c.Do("delete reports/callback=import/close\r\n", "DELETED")
	} else {
		forEachJob("set rows 0 0 100\r\n"+body+"\r\n", "STORED")
	}
	forEachJob("get rows\r\ndelete rows\r\n", "VALUE rows 0 100", body, "END", "DELETED")

	if asBatch {
		harness.Eventually(b, "the callback", func() bool { return s.Stat("reports_items") == 1 })
		c.WantTaken("reports", "x")
		details, _ := c.Take("reports/info")
		if want := fmt.Sprintf(`"done":%d,`, *batchMembers); !strings.Contains(details, want) {
			b.Errorf("the callback has %s, want %s", details, want)
		}
	}

	peakMiB = peak()
	c.Close()
	s.Stop()
	return peakMiB, (s.Cmd.ProcessState.UserTime() + s.Cmd.ProcessState.SystemTime()).Seconds()
}

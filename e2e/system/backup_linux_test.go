//go:build e2e

package system

import (
	"bytes"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"qserver/e2e/support/harness"
)

var backupMessages = flag.Int("backup.messages", 10_000_000, "messages that BenchmarkTargetBackup saves, a multiple of 1,000")

// BenchmarkTargetBackup backs up a backlog of 100-byte messages while clients are working, and restores it.
func BenchmarkTargetBackup(b *testing.B) {
	s := harness.StartNode(b, append(defaultSizes, "-drain", "0s")...)
	fillBacklog(b, s, *backupMessages)
	scratch := b.TempDir()
	file, restored := filepath.Join(scratch, "backup"), filepath.Join(scratch, "restored")
	harness.MustRun(b, "backup", file, "-admin", s.HTTP) // includes the backlog's last checkpoint
	syscall.Sync()

	// Backups alternate with equally long baselines, so that a change in the machine's speed affects both sides.
	var without, with latencies
	var backup commandCost
	var serverMiB float64
	for range 2 {
		with.measure(b, s, func() {
			peak := peakMemory(s)
			backup = measureCommand(b, harness.Binary(b), "backup", file, "-admin", s.HTTP)
			serverMiB = max(serverMiB, peak())
		})
		without.measure(b, s, func() { time.Sleep(time.Duration(backup.seconds * float64(time.Second))) })
	}
	s.Stop()
	syscall.Sync()
	copied := measureCommand(b, "sh", "-c", `cp -r "$0" "$1" && sync`, s.Dir, restored)
	noError(b, os.RemoveAll(restored))
	syscall.Sync()
	restore := measureCommand(b, harness.Binary(b), "restore", file, restored)
	r := harness.NewNode(b, restored, harness.FreeAddress(b))
	if r.Start(); r.Stat("backlog_items") != *backupMessages {
		b.Errorf("restored %d messages, want %d", r.Stat("backlog_items"), *backupMessages)
	}

	slowdown, restoreRatio := p99(with.quiet)/p99(without.quiet), restore.seconds/copied.seconds
	allSlowdown := p99(with.all) / p99(without.all)
	metrics := map[string]float64{
		"ns/op": 0, "p99-ms-without": p99(without.quiet), "p99-ms-with": p99(with.quiet), "p99-ratio": slowdown,
		"all-p99-ms-without": p99(without.all), "all-p99-ms-with": p99(with.all), "all-p99-ratio": allSlowdown,
		"max-ms-without": slices.Max(without.all).Seconds() * 1000, "max-ms-with": slices.Max(with.all).Seconds() * 1000,
		"quiet-%-without": without.quietPercent(), "quiet-%-with": with.quietPercent(),
		"backup-s": backup.seconds, "restore-s": restore.seconds, "cp-s": copied.seconds, "restore-ratio": restoreRatio,
		"server-anon-MiB": serverMiB, "backup-anon-MiB": backup.mib, "restore-anon-MiB": restore.mib,
		"directory-MiB": float64(directoryBytes(s.Dir)) / (1 << 20), "file-MiB": float64(directoryBytes(file)) / (1 << 20),
	}
	for unit, value := range metrics {
		b.ReportMetric(value, unit)
	}
	if min(with.quietPercent(), without.quietPercent()) < 50 { // fewer seconds could all precede the compression
		b.Errorf("inconclusive: the host stole CPU time in most seconds: %v", metrics)
	}
	if slowdown > 2 || allSlowdown > 2 {
		b.Errorf("got %v, want p99 ratios of at most 2", metrics)
	}
	if restoreRatio > 3 {
		b.Errorf("got %v, want a restore ratio of at most 3", metrics)
	}
	if serverMiB > 160 || max(backup.mib, restore.mib) > 64 {
		b.Errorf("got %v, want at most 160 MiB for the server and 64 MiB for a command", metrics)
	}
}

// fillBacklog enqueues JSON bodies, of which 32 hexadecimal digits are random.
func fillBacklog(b *testing.B, s *harness.Process, messages int) {
	const batch, producers = 1000, 4
	var wg sync.WaitGroup
	for p := range producers {
		c := harness.MustDial(b, s.Addr)
		wg.Go(func() {
			defer c.Close()
			var sets bytes.Buffer
			for first := p * batch; first < messages; first += producers * batch {
				for i := range batch {
					fmt.Fprintf(&sets, "set backlog 0 0 100\r\n"+`{"job":"SendInvoice","to":"ann@example.com","n":"%08d","key":"%016x%016x"}`+"\r\n",
						(first+i)%1e8, rand.Uint64(), rand.Uint64())
				}
				if _, err := sets.WriteTo(c); err != nil || !gotLines(b, c, "STORED", batch) {
					b.Error("the backlog is incomplete: ", err)
					return
				}
			}
		})
	}
	if wg.Wait(); b.Failed() {
		b.FailNow()
	}
}

func gotLines(b *testing.B, c *harness.Conn, want string, n int) bool {
	for range n {
		if line, err := c.Line(); line != want {
			b.Errorf("got %q, %v, want %s", line, err, want)
			return false
		}
	}
	return true
}

type commandCost struct{ seconds, mib float64 }

func measureCommand(b *testing.B, program string, args ...string) commandCost {
	start := time.Now()
	p := harness.Spawn(b, exec.Command(program, args...))
	peak := peakMemory(p)
	<-p.Ended
	cost := commandCost{time.Since(start).Seconds(), peak()}
	p.WantExit(0)
	return cost
}

// peakMemory samples the anonymous memory of p until stop is called.
func peakMemory(p *harness.Process) (stop func() (mib float64)) {
	peak := make(chan float64)
	go func() {
		for most := 0.0; ; {
			most = max(most, anonymousMiB(p))
			select {
			case peak <- most:
				return
			case <-time.After(20 * time.Millisecond):
			}
		}
	}()
	return func() float64 { return <-peak }
}

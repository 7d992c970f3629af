//go:build e2e

package system

import (
	"flag"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"qserver/e2e/support/harness"
)

var diskBacklog = flag.Int("disk.backlog", 100_000, "messages that BenchmarkTargetDiskSpace enqueues, a multiple of 1,000")

// BenchmarkTargetDiskSpace reports the size of the largest data directory after an unordered backlog has drained.
func BenchmarkTargetDiskSpace(b *testing.B) {
	defaultSizes := []string{"-ulim", "64MiB", "-memory", "64MiB"}
	start := func(b *testing.B, args ...string) *harness.Process {
		return harness.StartProgram(b, harness.Binary(b), args...)
	}
	b.Run("defrag", func(b *testing.B) {
		s := harness.StartNode(b, defaultSizes...)
		passBacklog(b, s, 1000)
		s.Stop()
		harness.MustRun(b, "defrag", s.Dir)
		awaitDiskSpace(b, 8, s)
		s.Start()
		if n, err := harness.MustDial(b, s.Addr).Count("q"); n != 1000 {
			b.Errorf("%d messages are left, want 1000: %v", n, err)
		}
	})
	b.Run("idle", func(b *testing.B) {
		s := start(b)
		passBacklog(b, s, 0)
		awaitDiskSpace(b, 32, s)
	})
	b.Run("replicated", func(b *testing.B) {
		master := start(b, "-sid", "1")
		slave := start(b, "-sid", "2", "-mhost", "127.0.0.1", "-mport", master.HTTPPort(), "-repl-secret-file", filepath.Join(master.Dir, "token"))
		passBacklog(b, master, 0)
		awaitDiskSpace(b, 32, master, slave)
	})
	b.Run("cluster", func(b *testing.B) {
		c := startMembers(b, append(defaultSizes, "-cluster-timeout", "2s")...)
		passBacklog(b, c.leader().Process, 0)
		awaitDiskSpace(b, 96, c.list[0].Process, c.list[1].Process, c.list[2].Process)
	})
}

// passBacklog enqueues 200-byte messages with random priorities and TTLs, waits for a checkpoint, and acks all but left.
func passBacklog(b *testing.B, s *harness.Process, left int) {
	const batch = 1000
	c, r := harness.MustDial(b, s.Addr), rand.New(rand.NewPCG(1, 2))
	defer c.Close()
	exchange := func(commands, reply string) {
		line, err := c.Ask(commands), error(nil)
		for n := 0; err == nil; line, err = c.Line() {
			if line == reply {
				if n++; n == batch {
					return
				}
			}
		}
		b.Fatalf("waiting for %s: %v", reply, err)
	}
	for range *diskBacklog / batch {
		var sets strings.Builder
		for range batch {
			fmt.Fprintf(&sets, "set q/pri=%d 0 %d 200\r\n%0200d\r\n", r.Uint32(), 86400+r.IntN(86400), 0)
		}
		exchange(sets.String(), "STORED")
	}
	time.Sleep(5 * time.Second)
	for range (*diskBacklog - left) / batch {
		exchange(strings.Repeat("get q/t=10000\r\n", batch)+strings.Repeat("delete q\r\n", batch), "DELETED")
	}
}

func awaitDiskSpace(b *testing.B, limitMiB float64, servers ...*harness.Process) {
	largest := func() (mib float64) {
		for _, s := range servers {
			mib = max(mib, float64(directoryBytes(s.Dir))/(1<<20))
		}
		return mib
	}
	start := time.Now()
	for largest() >= limitMiB && time.Since(start) < time.Minute {
		time.Sleep(time.Second)
	}
	b.ReportMetric(time.Since(start).Seconds(), "s-waited")
	time.Sleep(2 * time.Second) // the last steps
	size := largest()
	b.ReportMetric(size, "MiB")
	b.ReportMetric(0, "ns/op")
	if size >= limitMiB {
		b.Errorf("a data directory has %.1f MiB, want less than %v", size, limitMiB)
	}
}

// directoryBytes counts allocated blocks, as du does. It ignores files that are deleted meanwhile.
func directoryBytes(dir string) (n int64) {
	_ = filepath.Walk(dir, func(_ string, info fs.FileInfo, err error) error {
		if err == nil {
			n += info.Sys().(*syscall.Stat_t).Blocks * 512
		}
		return nil
	})
	return n
}

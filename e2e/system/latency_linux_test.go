//go:build e2e

package system

import (
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/procfs"

	"qserver/e2e/support/harness"
)

// quietSteal is how much CPU time per core the host of a virtual machine may steal in a second that counts as quiet. Stolen time can
// multiply the p99 of an otherwise idle server, for a minute at a time.
const quietSteal = 10 * time.Millisecond

// latencies collects the durations of fsynced enqueues.
type latencies struct {
	all, quiet            []time.Duration
	seconds, quietSeconds int

	mu     sync.Mutex
	recent []time.Duration // of the current second
}

// measure runs four clients until during returns. Each enqueues, takes and acks a job, and pauses for 1 ms.
func (l *latencies) measure(b *testing.B, s *harness.Process, during func()) {
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, stop := context.WithCancel(b.Context())
	defer stop()
	l.recent = nil
	body := strings.Repeat("x", 100)
	for i := range 4 {
		c := s.Connect(b)
		wg.Go(func() {
			defer c.Close()
			for ok := true; ok && ctx.Err() == nil; time.Sleep(time.Millisecond) {
				start := time.Now()
				fmt.Fprintf(c, "set live%d 0 0 100\r\n%s\r\n", i, body)
				ok = gotLines(b, c, "STORED", 1)
				l.add(time.Since(start))
				fmt.Fprintf(c, "get live%d\r\ndelete live%d\r\n", i, i)
				_, _, _, _ = c.Value() // the ack fails too
				ok = ok && gotLines(b, c, "DELETED", 1)
			}
		})
	}
	wg.Go(func() {
		for before := stolenPerCore(b); ctx.Err() == nil; {
			time.Sleep(time.Second)
			now := stolenPerCore(b)
			l.endSecond(now-before <= quietSteal && ctx.Err() == nil)
			before = now
		}
	})
	during()
}

func (l *latencies) add(took time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.recent = append(l.recent, took)
}

func (l *latencies) endSecond(quiet bool) {
	l.mu.Lock()
	second := l.recent
	l.recent = nil
	l.mu.Unlock()
	l.all = append(l.all, second...)
	l.seconds++
	if quiet {
		l.quiet = append(l.quiet, second...)
		l.quietSeconds++
	}
}

func (l *latencies) quietPercent() float64 { return 100 * float64(l.quietSeconds) / float64(l.seconds) }

// stolenPerCore returns the CPU time that the host has given to others since this machine started.
func stolenPerCore(b *testing.B) time.Duration {
	fs, err := procfs.NewDefaultFS()
	var stat procfs.Stat
	if err == nil {
		stat, err = fs.Stat()
	}
	if err != nil {
		b.Error(err)
		return 0
	}
	return time.Duration(math.Round(stat.CPUTotal.Steal*1000)) * time.Millisecond / time.Duration(len(stat.CPU))
}

// p99 returns milliseconds.
func p99(took []time.Duration) float64 {
	if len(took) == 0 {
		return math.NaN()
	}
	slices.Sort(took)
	return took[len(took)*99/100].Seconds() * 1000
}

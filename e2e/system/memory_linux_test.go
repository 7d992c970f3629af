//go:build e2e

package system

import (
	"fmt"
	"net/http"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"qserver/e2e/support/harness"
)

// defaultSizes restores the defaults that the harness lowers.
var defaultSizes = []string{"-ulim", "64MiB", "-memory", "64MiB"}

// BenchmarkTargetMemory reports the peak anonymous memory of a server.
func BenchmarkTargetMemory(b *testing.B) {
	b.Run("backlog", func(b *testing.B) {
		s := harness.StartNode(b, defaultSizes...)
		defer watchMemory(b, anonymousMiB(s)+103, s)()
		enqueueBatches(b, s, 1500, 1000, 243)
	})
	b.Run("large", func(b *testing.B) {
		s := harness.StartNode(b, defaultSizes...)
		defer watchMemory(b, 256, s)()
		enqueueBatches(b, s, 20, 1, 30e6)
	})
	b.Run("cluster", func(b *testing.B) {
		c := startMembers(b, append(defaultSizes, "-cluster-timeout", "3s")...)
		defer watchMemory(b, 320, c.list[0].Process, c.list[1].Process, c.list[2].Process)()
		enqueueBatches(b, c.leader().Process, 12, 1, 30e6)
	})
	b.Run("http", func(b *testing.B) {
		s := harness.StartNode(b, defaultSizes...)
		defer watchMemory(b, 450, s)()
		message := `{"body":"` + strings.Repeat("x", 64<<20) + `"}`
		var producers sync.WaitGroup
		for range 4 {
			producers.Go(func() {
				response, err := http.Post("http://"+s.HTTP+"/api/v1/queues/q/messages", "application/json", strings.NewReader(message))
				if err != nil {
					b.Error(err)
				} else if response.Body.Close(); response.StatusCode/100 != 2 {
					b.Error(response.Status)
				}
			})
		}
		producers.Wait()
	})
}

func enqueueBatches(b *testing.B, s *harness.Process, batches, messages, size int) {
	c := harness.MustDial(b, s.Addr)
	batch := []byte(strings.Repeat(fmt.Sprintf("set q 0 0 %d\r\n%s\r\n", size, strings.Repeat("x", size)), messages))
	for range batches {
		if _, err := c.Write(batch); err != nil {
			b.Fatal(err)
		}
		for range messages {
			if line, err := c.Line(); line != "STORED" {
				b.Fatalf("got %q, %v; want STORED", line, err)
			}
		}
	}
}

// watchMemory samples the memory of the servers. check waits for their idle checkpoint, and compares the peak with the target.
func watchMemory(b *testing.B, targetMiB float64, servers ...*harness.Process) (check func()) {
	peak := sampleMemory(servers...)
	return func() {
		time.Sleep(6 * time.Second)
		got := peak()
		if b.ReportMetric(got, "anon-MiB"); got == 0 || got > targetMiB {
			b.Errorf("a server took %.0f MiB, want at most %.0f", got, targetMiB)
		}
	}
}

// sampleMemory samples the memory of the servers until stop is called, which returns the highest value in MiB.
func sampleMemory(servers ...*harness.Process) (stop func() float64) {
	peak := make(chan float64)
	go func() {
		for most := 0.0; ; {
			for _, s := range servers {
				most = max(most, anonymousMiB(s))
			}
			select {
			case peak <- most:
				return
			case <-time.After(5 * time.Millisecond):
			}
		}
	}()
	return func() float64 { return <-peak }
}

// anonymousMiB returns 0 for a server that has exited.
func anonymousMiB(s *harness.Process) float64 {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", s.Pid))
	_, rest, _ := strings.Cut(string(status), "RssAnon:")
	var kib float64
	_, _ = fmt.Sscan(rest, &kib)
	return kib / 1024
}

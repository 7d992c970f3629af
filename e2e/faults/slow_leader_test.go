//go:build e2e

package faults

import (
	"context"
	"flag"
	"fmt"
	"log/slog"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	qserver "qserver/clients/go"
	"qserver/e2e/support/failcall"
	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

var (
	steadyPhase     = flag.Duration("leader.phase", 2*time.Minute, "length of each of BenchmarkTargetSteadyLeader's five phases")
	electionTimeout = flag.Duration("leader.timeout", 0, "-cluster-timeout in the benchmarks of the leader; 0: none")
)

// busyCluster is the secure cluster with a steady producer and a worker, on disks that can be slowed.
type busyCluster struct {
	*harness.Production
	t        testing.TB
	disks    map[*harness.Process]*failcall.Injector
	client   *qserver.Client
	finish   func()       // stops the producer, and waits until every confirmed job has run
	fastRun  atomic.Int64 // the number of latest enqueues that took under 50 ms each
	jobs     atomic.Int64
	failures atomic.Int64

	unfinished sync.Map // the bodies of the jobs that are or may become confirmed, and have not run
}

func startBusyCluster(t testing.TB) *busyCluster { return startBusyClusterOf(t, harness.Binary(t)) }

func startBusyClusterOf(t testing.TB, program string) *busyCluster {
	c := &busyCluster{Production: harness.NewProductionOf(t, program), t: t, disks: make(map[*harness.Process]*failcall.Injector)}
	for _, node := range c.Nodes {
		c.disks[node] = failcall.New(t, t.TempDir())
		node.Program = c.disks[node].Command(node.Program...)
	}
	if *electionTimeout == 0 {
		c.UseDefaultTimeout()
		c.Start()
	} else {
		c.Start("-cluster-timeout", electionTimeout.String())
	}

	var err error
	if c.client, err = qserver.NewClient(c.URL("app")); err != nil {
		t.Fatal(err)
	}
	worker := qserver.Worker{Client: c.client, Queues: []string{"jobs"}, Concurrency: 16, Logger: slog.New(slog.DiscardHandler),
		Handler: func(_ context.Context, job *qserver.Job) error {
			c.unfinished.Delete(string(job.Body))
			return nil
		}}

	var producing, working sync.WaitGroup
	ctx, stopProducer := context.WithCancel(t.Context())
	producing.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
			c.enqueue(200)
		}
	})
	working.Go(func() {
		if err := worker.Run(t.Context()); err != nil {
			t.Errorf("the worker has stopped: %v", err)
		}
	})
	t.Cleanup(func() {
		producing.Wait()
		working.Wait()
		c.client.Close()
	})

	c.finish = func() {
		stopProducer()
		producing.Wait()
		harness.Eventually(t, "a run of every confirmed job", func() bool {
			for range c.unfinished.Range {
				return false
			}
			return true
		})
		t.Logf("%d enqueues, of which %d failed; no job was lost", c.jobs.Load(), c.failures.Load())
	}
	return c
}

func (c *busyCluster) enqueue(size int) {
	body := fmt.Sprintf("%10d", c.jobs.Add(1)) + strings.Repeat("x", size-10)
	c.unfinished.Store(body, true)

	begin := time.Now()
	_, err := c.client.Enqueue(c.t.Context(), qserver.Message{Queue: "jobs", Body: []byte(body)})
	if err != nil {
		c.unfinished.Delete(body)
		if c.failures.Add(1)%100 == 1 {
			c.t.Logf("an enqueue failed after %v: %v", time.Since(begin), err)
		}
	}

	if err == nil && time.Since(begin) < 50*time.Millisecond {
		c.fastRun.Add(1)
	} else {
		c.fastRun.Store(0)
	}
}

func (c *busyCluster) elections() (count int) {
	for _, node := range c.Nodes {
		count += strings.Count(node.Output(), "this server leads the cluster")
	}
	return count
}

// BenchmarkTargetSlowLeader slows the leader's fsyncs, and waits for ten fast enqueues in a row on another node.
func BenchmarkTargetSlowLeader(b *testing.B) {
	for _, delay := range []time.Duration{100 * time.Millisecond, time.Second, 2500 * time.Millisecond} {
		b.Run(delay.String(), func(b *testing.B) {
			for b.Loop() {
				c := startBusyCluster(b)
				isFast := func() bool { return c.fastRun.Load() >= 10 }
				harness.Eventually(b, "fast enqueues", isFast)

				leader, elections := c.Leader(), c.elections()
				begin := time.Now()
				c.disks[leader].DelaySyncs(delay)
				harness.Eventually(b, "fast enqueues on a new leader", func() bool { return c.elections() > elections && isFast() })
				b.ReportMetric(time.Since(begin).Seconds(), "s-to-recover")
				testmode.Target(b, "recovery", time.Since(begin), max(15*time.Second, 15*delay))

				c.finish()
				if won := c.elections() - elections; won != 1 || !leader.Running() {
					b.Errorf("%d elections, and the slow node runs: %v; want one, and true", won, leader.Running())
				}
			}
		})
	}
}

// BenchmarkTargetSteadyLeader burdens the cluster in ways that another leader would not relieve. Run it on a loaded machine.
func BenchmarkTargetSteadyLeader(b *testing.B) {
	for b.Loop() {
		c := startBusyCluster(b)
		phase := func(name string, concurrency int, step func()) {
			elections := c.elections()
			var wg sync.WaitGroup
			for range concurrency {
				wg.Go(func() {
					for end := time.Now().Add(*steadyPhase); time.Now().Before(end); {
						step()
					}
				})
			}
			wg.Wait()

			if won := c.elections() - elections; won > 0 {
				b.Errorf("%s: %d elections, want none", name, won)
			}
		}
		delayAll := func(delay time.Duration) {
			for _, disk := range c.disks {
				disk.DelaySyncs(delay)
			}
			time.Sleep(*steadyPhase / 2)
		}

		phase("all disks slow", 1, func() {
			delayAll(100 * time.Millisecond)
			delayAll(time.Second)
		})
		for _, disk := range c.disks {
			disk.DelaySyncs(0)
		}

		phase("overload", 64, func() { c.enqueue(200) })
		phase("jobs of 64 MiB", 1, func() {
			c.enqueue(64 << 20)
			time.Sleep(5 * time.Second)
		})

		leader, file := c.Leader(), filepath.Join(b.TempDir(), "backup")
		for range 100 {
			if _, err := c.client.Enqueue(b.Context(), qserver.Message{Queue: "backlog", Body: make([]byte, 1<<20)}); err != nil {
				b.Fatal(err)
			}
		}
		phase("backups", 1, func() {
			if out, err := leader.Run(b, "backup", file); err != nil {
				b.Errorf("backup: %v: %s", err, out)
			}
		})

		c.Follower().Kill()
		phase("one node down", 1, func() {
			delayAll(0)
			c.disks[leader].DelaySyncs(100 * time.Millisecond)
			time.Sleep(*steadyPhase / 2)
		})
		c.disks[leader].DelaySyncs(0)
		c.finish()
	}
}

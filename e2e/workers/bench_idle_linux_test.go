//go:build e2e

package workers

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"qserver/bench/client"
	qserver "qserver/clients/go"
	"qserver/e2e/support/harness"
)

const idleWorkers = 4000

// BenchmarkTargetIdleWorkers compares what the Go package's idle workers cost a server with what as many cost Redis. Both
// kinds ask again after a second without a job.
func BenchmarkTargetIdleWorkers(b *testing.B) {
	node, redis := harness.StartNode(b), harness.StartRedis(b, harness.FreeAddress(b), b.TempDir())

	workForQserver := func(ctx context.Context, queue string) error {
		c, err := qserver.NewClient(node.Addr)
		if err != nil {
			return err
		}
		defer c.Close()

		handler := func(context.Context, *qserver.Job) error { return nil }
		return qserver.Worker{Client: c, Queues: []string{queue}, Handler: handler, Logger: slog.New(slog.DiscardHandler)}.Run(ctx)
	}
	workForRedis := func(ctx context.Context, queue string) error {
		c, err := client.Dial(ctx, "redis", redis.Addr) // it closes when ctx ends
		for err == nil {
			_, _, err = c.Get([]byte(queue), time.Second)
		}
		return err
	}

	var ours, theirs []float64
	for range 3 {
		ours = append(ours, idleCorePercent(b, node, workForQserver))
		theirs = append(theirs, idleCorePercent(b, redis, workForRedis))
	}

	fmt.Printf("%d idle workers, %% of a core: qserver %s, Redis %s\n", idleWorkers, benchSpread(ours, 1), benchSpread(theirs, 1))
	if benchMedian(ours) > benchMedian(theirs) {
		b.Error("the workers cost more than those of Redis")
	}
}

// idleCorePercent returns the server's CPU use while the workers wait on 100 queues. They start evenly over a second, as
// unrelated processes would, because requests that arrive together are cheaper.
func idleCorePercent(b *testing.B, server *harness.Process, work func(ctx context.Context, queue string) error) float64 {
	sockets := func() int {
		files, _ := os.ReadDir(fmt.Sprintf("/proc/%d/fd", server.Cmd.Process.Pid))
		return len(files)
	}

	ctx, stop := context.WithCancel(b.Context())
	var workers sync.WaitGroup
	defer workers.Wait()
	defer stop()

	for i := range idleWorkers {
		workers.Go(func() {
			time.Sleep(time.Duration(i) * time.Second / idleWorkers)
			if err := work(ctx, fmt.Sprint("idle", i%100)); ctx.Err() == nil {
				b.Errorf("a worker has stopped: %v", err)
			}
		})
	}
	time.Sleep(time.Second)
	harness.Eventually(b, "the workers have not all connected", func() bool { return sockets() > idleWorkers })
	time.Sleep(1500 * time.Millisecond) // until each has had its first timeout

	before, start := cpuTimeOf(b, server), time.Now()
	time.Sleep(3200 * time.Millisecond)
	return 100 * float64(cpuTimeOf(b, server)-before) / float64(time.Since(start))
}

// cpuTimeOf reads the process's clock, because /proc rounds to 10 ms.
func cpuTimeOf(b *testing.B, process *harness.Process) time.Duration {
	const schedulerClock = 2 // the kernel's CPUCLOCK_SCHED, in the ID that clock_getcpuclockid would return

	var cpu unix.Timespec
	if err := unix.ClockGettime(^int32(process.Cmd.Process.Pid)<<3|schedulerClock, &cpu); err != nil {
		b.Fatal(err)
	}
	return time.Duration(cpu.Nano())
}

//go:build e2e

package faults

import (
	"context"
	"flag"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	qserver "qserver/clients/go"
	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

var canceledMembers = flag.Int("cancel.members", 1_000_000, "members in BenchmarkTargetCancelBesideBystander")

var memberQueues = []string{"rows1", "rows2", "rows3"}

const canceledBatch = callbackQueue + ":0"

func TestCancelThroughFailover(t *testing.T) { cancelThroughFailover(t, 3000) }

func BenchmarkTargetCancelThroughFailover(b *testing.B) {
	for b.Loop() {
		cancelThroughFailover(b, 100_000)
	}
}

// fillBatch opens and closes canceledBatch. Its members are spread over memberQueues, and every tenth is delayed.
func fillBatch(t testing.TB, conn *harness.Conn, members int) {
	conn.Do("add "+batchKey(0)+" 0 0 1\r\nx\r\n", "STORED")

	const depth = 1000
	for first := 0; first < members; first += depth {
		var requests strings.Builder
		count := min(depth, members-first)
		for i := first; i < first+count; i++ {
			key := memberQueues[i%len(memberQueues)] + "/join=" + canceledBatch
			if i%10 == 9 {
				key += "/delay=1h"
			}
			fmt.Fprintf(&requests, "set %s 0 0 100\r\n%100d\r\n", key, i)
		}

		conn.Do(requests.String(), "STORED")
		for range count - 1 {
			conn.Do("", "STORED")
		}
	}
	conn.Do("delete "+batchKey(0)+"/close\r\n", "DELETED")
}

// awaitCanceledResult waits for the one callback of canceledBatch, and checks that nothing else is left of the batch.
func awaitCanceledResult(t testing.TB, conn *harness.Conn, members int) batchStatus {
	harness.Await(t, "the callback", func() error { return compareCallbacks(conn, 1) })
	results := make(map[string]batchStatus)
	if err := reserveCallbacks(conn, results); err != nil {
		t.Fatal(err)
	}

	result := results[canceledBatch]
	if result.State != "aborted" || result.Succeeded || result.Total != members || result.Done+result.Removed != members {
		t.Errorf("got the result %+v, want an aborted batch whose %d members are done or removed", result, members)
	}
	for _, queue := range memberQueues {
		if left, err := conn.Count(queue); left != 0 || err != nil {
			t.Errorf("%s still has %d members: %v", queue, left, err)
		}
	}
	return result
}

// cancelThroughFailover cancels a batch on the secure cluster while workers run, and kills the leader at the response.
func cancelThroughFailover(t testing.TB, members int) {
	const lease, concurrency = 2 * time.Second, 8

	cluster := harness.NewProduction(t)
	cluster.Start("-cluster-timeout", "1s")
	conn := cluster.Leader().Connect(t)
	fillBatch(t, conn, members)

	client, err := qserver.NewClient(cluster.URL("app"))
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()

	var started, lastStart, bystanders atomic.Int64
	handler := func(_ context.Context, job *qserver.Job) error {
		if job.Batch == "" {
			bystanders.Add(1)
			return nil
		}
		started.Add(1)
		lastStart.Store(time.Now().UnixNano())
		time.Sleep(20 * time.Millisecond)
		return nil
	}

	var workers sync.WaitGroup
	ctx, stop := context.WithCancel(t.Context())
	defer workers.Wait()
	defer stop()
	for _, queue := range memberQueues {
		worker := qserver.Worker{Client: client, Queues: []string{queue}, Concurrency: concurrency, Lease: lease,
			Handler: handler, Logger: slog.New(slog.DiscardHandler)}
		workers.Go(func() {
			if err := worker.Run(ctx); err != nil {
				t.Errorf("a worker has stopped: %v", err)
			}
		})
	}
	harness.Eventually(t, "running members", func() bool { return started.Load() >= 100 })

	leader := cluster.Leader()
	if err := client.CancelBatch(ctx, canceledBatch); err != nil {
		t.Fatal(err)
	}
	canceledAt, startedBefore := time.Now(), started.Load()
	leader.Kill()

	// The workers must get past whatever is left of the batch on the next leader.
	for _, queue := range memberQueues {
		if _, err := client.Enqueue(ctx, qserver.Message{Queue: queue, Body: []byte("bystander")}); err != nil {
			t.Fatal(err)
		}
	}
	harness.Eventually(t, "the bystanders", func() bool { return bystanders.Load() >= int64(len(memberQueues)) })
	stop()
	workers.Wait()

	conn = cluster.Leader().Connect(t)
	result := awaitCanceledResult(t, conn, members)
	late := time.Unix(0, lastStart.Load()).Sub(canceledAt)
	t.Logf("%+v after %v; %d members started, the last %v after the response",
		result, time.Since(canceledAt).Round(time.Millisecond), started.Load(), late)

	// Only a delivery that was already on its way can start. That holds however slow the machine is.
	onTheirWay := int64(concurrency * len(memberQueues))
	if after := started.Load() - startedBefore; after > onTheirWay || int64(result.Done) > started.Load() {
		t.Errorf("%d members started, %d of them after the cancellation; want at most %d", started.Load(), after, onTheirWay)
	}
	testmode.Target(t, "the last start after the cancellation", late, lease)
}

// BenchmarkTargetCancelBesideBystander cancels a large batch on the secure cluster. Before and during that, it times
// another client's rounds of an enqueue, a get and an ack.
func BenchmarkTargetCancelBesideBystander(b *testing.B) {
	for b.Loop() {
		leader := harness.StartProduction(b).Leader()
		conn, bystander := leader.Connect(b), leader.Connect(b)
		fillBatch(b, conn, *canceledMembers)

		timeRounds := func(phase string, done func() bool) (longest time.Duration) {
			var rounds []time.Duration
			for len(rounds) == 0 || !done() {
				begin := time.Now()
				bystander.Do("set mail 0 0 1\r\nx\r\n", "STORED")
				bystander.WantTaken("mail", "x")
				bystander.Do("delete mail\r\n", "DELETED")
				rounds = append(rounds, time.Since(begin))
				time.Sleep(5 * time.Millisecond)
			}

			slices.Sort(rounds)
			for name, share := range map[string]float64{"p50": 0.5, "p99": 0.99, "max": 1} {
				b.ReportMetric(rounds[int(share*float64(len(rounds)-1))].Seconds()*1000, phase+"-"+name+"-ms")
			}
			return rounds[len(rounds)-1]
		}

		begin := time.Now()
		timeRounds("before", func() bool { return time.Since(begin) > 3*time.Second })

		begin = time.Now()
		conn.Do("delete "+batchKey(0)+"/cancel\r\n", "DELETED")
		b.ReportMetric(time.Since(begin).Seconds()*1000, "response-ms")
		longest := timeRounds("during", func() bool {
			return compareCallbacks(conn, 1) == nil || time.Since(begin) > 5*time.Minute
		})
		b.ReportMetric(time.Since(begin).Seconds(), "s-to-callback")

		awaitCanceledResult(b, conn, *canceledMembers)
		testmode.Target(b, "the bystander's longest round", longest, time.Second)
	}
}

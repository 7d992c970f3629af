//go:build e2e

package clients

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"qserver/e2e/support/harness"
)

// TestPlainWorkers runs each plain worker with jobs that fail once, a job that always fails, and a crash.
// BenchmarkTargetPlainAcks counts the losses of shared clients, which depend on the timing.
func TestPlainWorkers(t *testing.T) {
	t.Parallel()
	load := plainWorkload{jobs: 30, duration: 20 * time.Millisecond, failOnce: 2, failAlways: 1, kills: 1, refill: true}
	workers := plainWorkers(t)
	servers := startPlainServers(t, harness.Binary(t), secureCluster)

	// The runs mostly sleep, so they do not take the places of parallel tests. But each boots several interpreters, and all of them
	// at once would starve the other tests.
	places := make(chan struct{}, 6)
	var runs sync.WaitGroup
	defer runs.Wait()
	for _, w := range workers {
		for _, setup := range w.setups() {
			// To save time, only fleets and clients with TLS also run on the cluster. The benchmark runs all.
			if setup == secureCluster && w.processes == 0 && w.access != withTLS {
				continue
			}

			test := func(t *testing.T) {
				got := runPlainWorker(t, w, servers.route(t, w, setup), load, 1 /* seed */)
				t.Logf("got %v; the worker printed\n%s", got, got.output)
				if got.lost > 0 && !w.shared {
					t.Errorf("lost %d jobs, want none", got.lost)
				}
				if w.exact && setup == singleServer && got.repeated+got.falseMisses > 0 { // a cluster may have an election
					t.Errorf("got %v, want no repeat and no false miss", got)
				}
				if got.dead > 0 {
					t.Errorf("%d jobs that can succeed are dead letters, want none", got.dead)
				}
				if got.unfinished > 0 {
					t.Errorf("the worker stalled with %d jobs left, want none", got.unfinished)
				}
			}
			places <- struct{}{}
			runs.Go(func() {
				t.Run(fmt.Sprintf("%s/%s", w.name, setup), test)
				<-places
			})
		}
	}
}

// TestCronDrain runs a PHP script that exits at its first miss, on a backlog with a job that always fails.
func TestCronDrain(t *testing.T) {
	t.Parallel()
	w := plainWorker{name: "PHP Memcached", command: []string{harness.NeedPHP(t), "testdata/plain/worker.php", "Memcached"}}
	route := startPlainServers(t, harness.Binary(t)).route(t, w, singleServer)

	got := runPlainWorker(t, w, route, plainWorkload{jobs: 200, failAlways: 1, drains: true}, 1 /* seed */)
	if got.lost+got.repeated+got.dead+got.unfinished+got.falseMisses > 0 {
		t.Errorf("got %v, want none of each; the worker printed\n%s", got, got.output)
	}
}

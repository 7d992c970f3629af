//go:build e2e

package workers

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"qserver/internal/testsupport/harness"
)

// These scenarios cover the search for a cluster's leader. A client starts one at most searchDelay after its
// callsBeforeSearch-th round trip, and then moves its connections within moveDelay.
const (
	callsBeforeSearch = 100
	searchDelay       = 2 * time.Second
	moveDelay         = time.Second
)

// busyPair is a producer and a worker with a backlog. Each has a fakeCluster of its own, so the test can tell them apart.
type busyPair struct {
	*trial
	ofWorker, ofProducer *fakeCluster
	clusters             []*fakeCluster // both
	stream               *jobStream
}

// startBusyPair starts both programs, but no jobs. hosts chooses those of a program's URL, given the nodes' addresses.
func (c *trial) startBusyPair(concurrency int, hosts func(nodes []string) []string, roles ...nodeRole) busyPair {
	c.serve()
	c.set("max_deliveries", 1)

	p := busyPair{trial: c, ofWorker: c.newFakeCluster("worker", roles...), ofProducer: c.newFakeCluster("producer", roles...)}
	p.clusters = []*fakeCluster{p.ofWorker, p.ofProducer}
	c.work(workerOptions{url: patientURL(hosts(p.ofWorker.addresses())...), concurrency: concurrency})
	p.stream = &jobStream{c: c, producer: c.produce(patientURL(hosts(p.ofProducer.addresses())...))}
	return p
}

func (p busyPair) elect(roles ...nodeRole) {
	for _, f := range p.clusters {
		f.elect(roles...)
	}
}

// awaitEach waits for a condition of each program. All conditions are created at once, so their periods overlap.
func (p busyPair) awaitEach(what string, newCondition func(*fakeCluster) func() bool) {
	p.Helper()
	workerDone, producerDone := newCondition(p.ofWorker), newCondition(p.ofProducer)
	p.await(what+" (worker)", func() bool {
		producerDone()
		return workerDone()
	})
	p.await(what+" (producer)", producerDone)
}

// awaitLeader waits for a run of commands of which nine tenths go to this node.
func (p busyPair) awaitLeader(what string, leader int) {
	p.Helper()
	p.awaitEach("nine tenths of the commands at "+what, func(f *fakeCluster) func() bool {
		const run = 20
		node, reached := f.nodes[leader], false
		allBefore, nodeBefore := f.commands.Load(), node.commands.Load()
		return func() bool {
			all, atNode := f.commands.Load(), node.commands.Load()
			if !reached && all-allBefore >= run {
				reached = 10*(atNode-nodeBefore) >= 9*(all-allBefore)
				allBefore, nodeBefore = all, atNode
			}
			return reached
		}
	})
}

// awaitCalm waits until each program has opened no connection for longer than it takes to search and to move.
func (p busyPair) awaitCalm(where string) {
	p.Helper()
	p.ofWorker.startBurst()
	p.awaitEach("an end of new connections to "+where, func(f *fakeCluster) func() bool {
		connections, commands, due := f.connections(), f.commands.Load(), time.Now()
		return func() bool {
			if n := f.connections(); n != connections {
				connections, commands = n, f.commands.Load()
			}
			if f.commands.Load()-commands <= callsBeforeSearch*f.commandsPerCall() {
				due = time.Now()
			}
			return time.Since(due) > searchDelay+moveDelay/2
		}
	})
}

// commandsPerCall is the most commands in one round trip. A worker may send a get with its ack.
func (f *fakeCluster) commandsPerCall() int64 {
	if f.program == "worker" {
		return 2
	}
	return 1
}

// followLeader takes a producer and a worker through three terms of a cluster that has some faulty hosts.
func (c *trial) followLeader() {
	off := listenAt(c, harness.AnyPort)
	powerOff(c, off)
	withDeadHosts := func(nodes []string) []string {
		return slices.Insert(nodes, 3, harness.FreeAddress(c), off.Addr().String())
	}
	slots := 1
	if c.has(concurrency) {
		slots = 3
	}

	// A client that loses the first leader tries that node again, or the first of the URL. Only a search finds the second leader.
	p := c.startBusyPair(slots, withDeadHosts, follows, follows, follows, silent, leads)

	// One job runs through both moves. It must not keep the other slots from moving.
	longJob, finishLongJob := c.blockingJob()
	if slots > 1 {
		p.stream.send(longJob)
	}
	p.wantNoProbeOfShortProgram()

	stalls := harness.WatchStalls(c, c.server, c.workers[0].Process, p.stream.producer.Process)
	p.stream.keepBacklog(p.ofWorker.acks.Load)
	p.awaitLeader("the first leader", 4)

	p.elect(follows, follows, leads, follows, follows)
	p.awaitLeader("the second leader", 2)

	p.elect(follows, leadsOnce, follows, follows, follows)
	finishLongJob()
	p.awaitEach("a connection to the leader that refuses it", func(f *fakeCluster) func() bool {
		return func() bool { return f.refusals.Load() > 0 }
	})
	p.stream.finish()

	for _, f := range p.clusters {
		if n := f.outside.accepted.Load(); n > 0 {
			c.Errorf("the %s made %d connections to the address in cluster_leader, want none", f.program, n)
		}

		// The search belongs to the language's package. Other subjects' jobs can be too slow to show that calls go on.
		hasQuickJobs := isLanguageClient(c.subject) && c.subject.name != commandSubject.name
		if hasQuickJobs && f.stopped.Load() > 0 && f.flowed.Load() == 0 {
			c.miss(stalls.Over(250*time.Millisecond), "the %s's calls waited for its probe of a silent host", f.program)
		}
	}
}

func (p busyPair) wantNoProbeOfShortProgram() {
	p.Helper()
	p.stream.fill(streamBacklog - 1)
	p.stream.awaitResponses()
	time.Sleep(searchDelay)

	// A client without threads can only search during a call.
	p.stream.fill(streamBacklog)
	p.stream.awaitResponses()
	if n := p.ofProducer.probes.Load(); n > 0 {
		p.Errorf("the producer sent %d probes after %d calls, want none", n, streamBacklog)
	}
}

// nowhereToMove has two addresses that both claim to lead, as those of a load balancer may, and then two without a cluster.
func (c *trial) nowhereToMove() {
	p := c.startBusyPair(1, slices.Clone, leads, leads)
	stalls := harness.WatchStalls(c, c.server, c.workers[0].Process, p.stream.producer.Process)
	p.stream.keepBacklog(p.ofWorker.acks.Load)

	wantOneSearch := func(where string) {
		p.awaitEach("a probe of "+where, func(f *fakeCluster) func() bool {
			return func() bool { return f.probes.Load() > 0 }
		})
		p.awaitCalm(where)
		for _, f := range p.clusters {
			const limit = 3 // a worker's helper process may search too, and a slow connection starts another search
			if n := f.probes.Swap(0); n > limit {
				c.miss(stalls.Over(100*time.Millisecond), "the %s sent %d probes to %s, want at most %d", f.program, n, where, limit)
			}
		}
	}
	wantOneSearch("a load balancer")
	p.elect(standalone, standalone)
	wantOneSearch("a server without a cluster")
	p.stream.finish()
}

// singleAddress names a follower as localhost, which may have an address in each IP family.
func (c *trial) singleAddress() {
	asLocalhost := func(nodes []string) []string { return []string{"localhost:" + harness.PortOf(nodes[0])} }
	p := c.startBusyPair(1, asLocalhost, follows)
	p.stream.keepBacklog(p.ofWorker.acks.Load)
	p.awaitCalm("the only address")
	p.stream.finish()

	for _, f := range p.clusters {
		if n := f.probes.Load(); n > 0 {
			c.Errorf("the %s sent %d probes to its only address, want none", f.program, n)
		}
	}
}

func TestPHPWebRequestDoesNotSearchForLeader(t *testing.T) {
	t.Parallel()
	c := newTrial(t, subject{})
	c.serve()
	f := c.newFakeCluster("producer", follows, leads)

	const page = `$client = client();
		for ($i = 0; $i < %d; $i++) $client->enqueue('jobs', '');
		for ($end = microtime(true) + %f; microtime(true) < $end; usleep(50_000)) $client->enqueue('jobs', '');
		echo 'enqueued';`
	site := startPHPSite(c, phpCommand(t, ""), patientURL(f.addresses()...))
	site.request(fmt.Sprintf(page, callsBeforeSearch, (searchDelay+moveDelay).Seconds()), "enqueued")
	if n := f.probes.Load(); n > 0 {
		t.Errorf("a web request with %d calls sent %d probes, want none", f.commands.Load(), n)
	}
}

//go:build e2e

package workers

import (
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"qserver/e2e/support/harness"
)

// A client asks for a cluster's leader between two requests, and when a reply is late.
const (
	firstPause = time.Second // after which a client that has not found the leader looks again, apart from jitter
	lateAfter  = time.Second // also the time between two questions about a late reply

	beforeTimeout = 40 * time.Second // a program that resumes by then has not waited for the timeout of patientURL
)

// busyPair is a producer and a worker with a backlog. Each has a fakeCluster of its own, so the test can tell them apart.
type busyPair struct {
	*trial
	ofWorker, ofProducer *fakeCluster
	clusters             []*fakeCluster // both
	stream               *jobStream
	extraJobs            *atomic.Int64 // the producer sends these without waiting for an ack
}

// startBusyPair starts both programs, but no jobs. hosts chooses those of a program's URL, given the nodes' addresses.
func (c *trial) startBusyPair(concurrency int, hosts func(nodes []string) []string, roles ...nodeRole) busyPair {
	c.serve()
	c.set("max_deliveries", 1)

	p := busyPair{trial: c, ofWorker: c.newFakeCluster("worker", roles...), ofProducer: c.newFakeCluster("producer", roles...)}
	p.clusters = []*fakeCluster{p.ofWorker, p.ofProducer}
	c.work(workerOptions{url: patientURL(hosts(p.ofWorker.addresses())...), concurrency: concurrency})
	p.stream = &jobStream{c: c, producer: c.produce(patientURL(hosts(p.ofProducer.addresses())...))}
	p.extraJobs = new(atomic.Int64)
	return p
}

// flow starts the jobs.
func (p busyPair) flow() {
	p.stream.keepBacklog(func() int64 { return p.ofWorker.acks.Load() + p.extraJobs.Load() })
}

// holdCommands makes both programs wait for a reply until release is called. The nodes still answer probes.
func (p busyPair) holdCommands() (release func()) {
	p.ofWorker.gate.Lock()
	p.ofProducer.gate.Lock()
	p.extraJobs.Add(1)

	release = sync.OnceFunc(func() {
		p.ofWorker.gate.Unlock()
		p.ofProducer.gate.Unlock()
	})
	p.Cleanup(release)
	return release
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

// awaitProbes waits until each program has sent n probes in all.
func (p busyPair) awaitProbes(what string, n int64) {
	p.Helper()
	p.awaitEach(what, func(f *fakeCluster) func() bool {
		return func() bool { return f.probes.Load() >= n }
	})
}

// awaitCalm waits until each program has worked without a new connection for longer than it takes to look again.
func (p busyPair) awaitCalm(where string) {
	p.Helper()
	p.awaitEach("an end of new connections to "+where, func(f *fakeCluster) func() bool {
		connections, commands, since := f.connections(), f.commands.Load(), time.Now()
		return func() bool {
			if n := f.connections(); n != connections {
				connections, commands, since = n, f.commands.Load(), time.Now()
			}
			return f.commands.Load()-commands > streamBacklog && time.Since(since) > 2*firstPause
		}
	})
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

	// One job runs through all moves. It must not keep the other slots from moving.
	longJob, finishLongJob := c.blockingJob()
	if slots > 1 {
		p.stream.send(longJob)
	}

	p.flow()
	p.awaitLeader("the first leader", 4)

	p.elect(follows, follows, leads, follows, follows)
	p.awaitLeader("the second leader", 2)

	p.elect(follows, leadsOnce, follows, follows, follows)
	p.awaitEach("a connection to the leader that refuses it", func(f *fakeCluster) func() bool {
		return func() bool { return f.refusals.Load() > 0 }
	})
	p.awaitEach("commands at a follower", func(f *fakeCluster) func() bool {
		before := f.commands.Load()
		return func() bool { return f.commands.Load()-before > streamBacklog }
	})

	// No connection breaks this time, so the programs have to look again by themselves.
	for _, f := range p.clusters {
		f.nodes[1].become(leads)
	}
	p.awaitLeader("the third leader", 1)
	finishLongJob()
	p.stream.finish()

	for _, f := range p.clusters {
		for _, node := range f.nodes {
			if n := node.outside.accepted.Load(); n > 0 {
				c.Errorf("the %s made %d connections to the address in cluster_leader, want none", f.program, n)
			}
		}

		// The search belongs to the language's package. Other subjects' jobs can be too slow to show that calls go on.
		if c.subject.in(onClients) && f.stopped.Load() > 0 && f.flowed.Load() == 0 {
			c.Errorf("the %s's calls waited for its probe of a silent host", f.program)
		}
	}
}

// frozenLeader silences the leader of a producer, a busy worker and an idle one. They must leave it after the election,
// long before their timeout.
func (c *trial) frozenLeader() {
	const idleQueue = "high" // Symfony's application knows only a few names
	p := c.startBusyPair(1, slices.Clone, leads, follows, follows)
	ofIdle := c.newFakeCluster("idle worker", leads, follows, follows)
	p.clusters = append(p.clusters, ofIdle)
	c.work(workerOptions{url: patientURL(ofIdle.addresses()...), queues: []string{idleQueue}})
	c.put(idleQueue, "before")
	c.wantAcked(idleQueue, "before")
	p.flow()
	p.awaitLeader("the first leader", 0)

	start := time.Now()
	for _, f := range p.clusters {
		f.nodes[0].become(frozen)
		f.probes.Store(0)
	}
	p.extraJobs.Add(1)

	// The first answers still name the frozen node, so the programs have to ask again.
	p.awaitProbes("a question about the frozen leader", 1)
	c.await("a request of the idle worker to the frozen leader", func() bool { return ofIdle.drops.Load() > 0 })
	p.elect(frozen, follows, leads)

	c.put(idleQueue, "after")
	p.awaitLeader("the second leader", 2)
	c.wantAcked(idleQueue, "after")
	if took := time.Since(start); took > beforeTimeout {
		c.Errorf("the programs left the frozen leader after %v, want well before their timeout", took)
	}
	p.stream.finish()
}

// slowLeader delays the replies of a leader that stays in office. The programs must ask about it, sparingly, and wait.
func (c *trial) slowLeader() {
	slots := 1
	if c.subject.in(onProcessTokens) {
		slots = 3 // they share their questions
	}
	p := c.startBusyPair(slots, slices.Clone, leads, follows, follows)
	p.flow()
	p.awaitLeader("the leader", 0)

	start := time.Now()
	release := p.holdCommands()
	for _, f := range p.clusters {
		f.probes.Store(0)
	}
	p.awaitProbes("a question about the slow leader", 1)
	held := []int64{p.ofWorker.commands.Load(), p.ofProducer.commands.Load()}
	p.awaitProbes("more questions about the slow leader", 3)

	for i, f := range p.clusters {
		if n := f.commands.Load() - held[i]; n > 0 {
			c.Errorf("the %s sent %d more commands, want it to wait for its replies", f.program, n)
		}

		processes := int64(1)
		if f == p.ofWorker && (c.subject.name == "ruby" || c.subject.name == "python") {
			processes = 2 // the process that extends leases checks the server every second, so it is late too
		}
		if n, took := f.probes.Load(), time.Since(start); n > processes*int64(took/lateAfter)+1 {
			c.Errorf("the %s asked %d times in %v, want once a second", f.program, n, took)
		}
	}
	release()
	p.stream.finish()
}

// nowhereToMove has two addresses that both claim to lead, as those of a load balancer may, and then two without a cluster.
func (c *trial) nowhereToMove() {
	p := c.startBusyPair(1, slices.Clone, leads, leads)
	p.flow()

	wantOneSearch := func(where string) {
		p.awaitProbes("a probe of "+where, 1)
		p.awaitCalm(where)
		for _, f := range p.clusters {
			const limit = 3 // a worker may have a second connection, and a slow one is passed over
			if n := f.probes.Swap(0); n > limit {
				c.Errorf("the %s sent %d probes to %s, want at most %d", f.program, n, where, limit)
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
	p.flow()
	p.awaitLeader("the only address", 0)

	release := p.holdCommands()
	time.Sleep(lateAfter * 3 / 2)
	release()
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
		for ($i = 0; $i < 10; $i++) $client->enqueue('jobs', '');
		echo 'enqueued';`
	site := startPHPSite(c, phpCommand(t, ""), patientURL(f.addresses()...))
	site.request(page, "enqueued")
	if n := f.probes.Load(); n > 0 {
		t.Errorf("a web request with %d calls sent %d probes, want none", f.commands.Load(), n)
	}
}

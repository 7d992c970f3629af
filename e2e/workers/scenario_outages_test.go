//go:build e2e

package workers

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"qserver/internal/testsupport/harness"
)

// serverRestart ends a job while the server is down, and later restarts the server under an idle worker.
func (c *trial) serverRestart() {
	c.serve()
	proxy := c.proxy(nil)
	c.work(workerOptions{url: patientURL(proxy.address), name: "web-1"})
	job, finish := c.startJob()
	c.server.Stop()
	start, before := time.Now(), proxy.accepted.Load()
	finish()
	c.awaitEvent("end", job, 1)
	c.await("attempts to reconnect", func() bool { return proxy.accepted.Load() >= before+2 && time.Since(start) > time.Second })
	if n, outage := proxy.accepted.Load()-before, time.Since(start); float64(n) > 60*outage.Seconds() {
		c.Errorf("%d connections in %v, want a backoff", n, outage)
	}
	c.server.Start()
	c.wantAcked("jobs", job)

	c.server.Stop()
	c.server.Start()
	job, finish = c.startJob()
	if c.has(nameOption) {
		c.wantWorkerName("web-1")
	}
	finish()
	c.wantAcked("jobs", job)
}

// clusterNodes starts the first n nodes of a cluster of three.
func (c *trial) clusterNodes(n int, args ...string) (nodes []*harness.Process) {
	cluster := harness.NewCluster(c, 3)
	for _, peer := range cluster.Peers[:n] {
		nodes = append(nodes, c.newServer(cluster.Flags(peer, args...)...))
	}
	return nodes
}

// leaderless returns the address of a node that has no quorum.
func (c *trial) leaderless() string { return c.clusterNodes(1, "-cluster-wait", "10ms")[0].Addr }

// noLeader has both hosts respond with "no leader", and then lets only the second recover.
func (c *trial) noLeader() {
	c.serve()
	var refusals atomic.Int64
	count := func(response bool, chunk []byte) bool {
		if response && bytes.Contains(chunk, []byte("no leader")) {
			refusals.Add(1)
		}
		return true
	}
	first, second, leaderless := c.proxy(count), c.proxy(count), c.leaderless()
	c.work(workerOptions{url: patientURL(first.address, second.address)})
	job, finish := c.startJob()
	first.redirect(leaderless)
	second.redirect(leaderless)
	finish()
	c.awaitEvent("end", job, 1)
	refusals.Store(0)
	c.await(`retries after "no leader"`, func() bool { return refusals.Load() >= 3 })
	second.redirect(c.server.Addr)
	c.wantRecovered(job)
}

// wantRecovered checks that the worker acks the job of an outage, and then takes another.
func (c *trial) wantRecovered(job string) {
	c.Helper()
	c.wantAcked("jobs", job)
	// A get that the worker abandoned must not take the next job.
	c.server.Stop()
	c.server.Start()
	c.put("jobs", "after "+job)
	c.wantAcked("jobs", job, "after "+job)
}

// silentNode loses the first host without closing its connections.
func (c *trial) silentNode() {
	c.serve()
	var silent atomic.Bool
	proxy := c.proxy(func(bool, []byte) bool {
		if silent.Load() {
			<-c.Context().Done()
		}
		return true
	})
	second := c.proxy(func(bool, []byte) bool { return silent.Load() }) // until then, a client must use the first
	// Under load, the short timeout can lose a delivery. The lease then returns it within waitLimit.
	c.work(workerOptions{url: fmt.Sprintf("qserver://%s,%s?timeout=%d", proxy.address, second.address, 2*c.margin), lease: 45, retry: true})
	c.await("the worker's connection", func() bool { return proxy.accepted.Load() > 0 })
	stalls := c.watch()
	job, finish := c.startJob()
	silent.Store(true)
	finish()
	if c.drain("jobs").Lapsed > 0 {
		c.miss(stalls.Over(c.margins(1)), "the lease expired before the ack")
		return
	}
	c.wantRecovered(job)
}

// rollingRestartAndCrash restarts every node and then kills the leader, all during one job.
func (c *trial) rollingRestartAndCrash() {
	nodes := c.clusterNodes(3, "-cluster-timeout", c.margins(1).String())
	c.useLeader(nodes)
	c.work(workerOptions{url: patientURL(nodes[0].Addr, nodes[1].Addr, nodes[2].Addr), lease: 45, retry: true})
	c.warmUp()
	c.useLeader(nodes)
	unplanned := -elections(nodes...)
	job, finish := c.startJob()
	for _, node := range nodes {
		if node == c.server {
			unplanned--
		}
		node.Stop()
		unplanned += elections(node)
		node.Start()
		c.useLeader(nodes)
	}
	unplanned += elections(nodes...)
	c.server.Kill()
	finish()
	c.useLeader(slices.DeleteFunc(nodes, func(p *harness.Process) bool { return p == c.server }))
	c.put("jobs", "next")
	c.awaitEvent("end", "next", 1)
	if c.wantAcked("jobs"); c.events("start", job) > 1 {
		evidence := ""
		if unplanned > 0 { // such an election loses a lease in its first second
			evidence = fmt.Sprint("unplanned elections: ", unplanned)
		}
		c.miss(evidence, "the job ran again")
	}
}

// elections counts the elections that these nodes have won since they last started.
func elections(nodes ...*harness.Process) (n int) {
	for _, node := range nodes {
		n += strings.Count(node.Output(), "this server leads the cluster")
	}
	return n
}

// useLeader waits until all these nodes have caught up with one of them, which becomes the trial's server.
func (c *trial) useLeader(nodes []*harness.Process) {
	c.Helper()
	c.server = harness.AwaitLeader(c, nodes...)
}

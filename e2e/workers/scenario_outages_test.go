//go:build e2e

package workers

import (
	"bytes"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"qserver/e2e/support/harness"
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

// leaderless returns the address of a node that has no quorum.
func (c *trial) leaderless() string {
	cluster := harness.NewCluster(c, 3)
	return c.newServer(cluster.Flags(cluster.Peers[0], "-cluster-wait", "10ms")...).Addr
}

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
	c.work(workerOptions{url: fmt.Sprintf("qserver://%s,%s?timeout=%d", proxy.address, second.address, shortLimit), lease: 45, retry: true})
	c.await("the worker's connection", func() bool { return proxy.accepted.Load() > 0 })
	job, finish := c.startJob()
	silent.Store(true)
	finish()
	if c.drain("jobs").Lapsed > 0 {
		c.Fatal("the lease expired before the ack")
	}
	c.wantRecovered(job)
}

// rollingRestartAndCrash restarts every node and then kills the leader, all during one job.
func (c *trial) rollingRestartAndCrash() {
	c.serveProduction("-cluster-timeout", "2s", "-drain", "0s")
	prod := c.server.Production
	c.work(workerOptions{url: clusterURL(c, prod), lease: 45, retry: true})
	c.warmUp()

	leader := prod.Leader()
	unplanned := -elections(prod.Nodes...)
	job, finish := c.startJob()
	for _, node := range prod.Nodes {
		if node == leader {
			unplanned--
		}
		node.Stop()
		unplanned += elections(node)
		node.Start()
		leader = prod.Leader()
	}
	unplanned += elections(prod.Nodes...)

	leader.Kill()
	finish()
	c.server = prod.Follower()

	c.put("jobs", "next")
	c.awaitEvent("end", "next", 1)
	if c.wantAcked("jobs"); c.events("start", job) > 1 {
		c.Errorf("the job ran again, after %d unplanned elections", unplanned) // such an election loses a lease in its first second
	}
}

// elections counts the elections that these nodes have won since they last started.
func elections(nodes ...*harness.Process) (n int) {
	for _, node := range nodes {
		n += strings.Count(node.Output(), "this server leads the cluster")
	}
	return n
}

//go:build e2e

package workers

import (
	"net"
	"syscall"
	"testing"
	"time"

	"qserver/e2e/support/bystanders"
	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
	"qserver/internal/apitypes"
)

// TestBystandersOfSuspects plays the table against the binary. CI plays it with a fake clock, in protocol/memcache.
func TestBystandersOfSuspects(t *testing.T) {
	t.Parallel()
	for _, row := range bystanders.Table() {
		t.Run(row.String(), func(t *testing.T) {
			testmode.NeedFull(t)
			t.Parallel()
			s := harness.StartProgram(t, harness.Binary(t))
			s.MustRun(t, "set", bystanders.Queue, "max_deliveries="+bystanders.MaxDeliveries)
			if err := row.Play(t, func() (net.Conn, error) { return net.Dial("tcp", s.Addr) }); err != nil {
				t.Error(err)
			}
		})
	}
}

// crashAfterRestart kills a worker that has run three jobs through a restart of the server, and has then started a
// fourth. With one attempt each, any blame would be their end.
func (c *trial) crashAfterRestart() {
	c.serve()
	c.set("max_deliveries", 1)
	w := c.work(workerOptions{concurrency: 5, lease: shortLimit})
	for range 3 {
		c.startJob()
	}

	c.server.Stop()
	c.server.Start()
	c.startJob()
	c.await("the worker's four jobs", func() bool { return c.listedJobs() == 4 })
	time.Sleep(shortLimit * time.Second / 2) // lets it extend each lease; the result is the same if it has not

	w.signal(syscall.SIGKILL, true /* group */)
	c.await("the end of the leases", func() bool { return c.counts("jobs").Reserved == 0 })
	if dead := c.counts("jobs").Dead; dead != 0 {
		c.Errorf("%d jobs are dead letters, want none", dead)
	}
}

// jobsOfClosedConnection closes a busy worker's connections, as a move to the leader does.
func (c *trial) jobsOfClosedConnection() {
	c.serve()
	proxy := c.proxy(nil)
	c.work(workerOptions{url: patientURL(proxy.address), concurrency: 5, lease: 45})
	_, finishFirst := c.startJob()
	_, finishSecond := c.startJob()

	before := proxy.accepted.Load()
	proxy.redirect(c.server.Addr)
	c.await("a new connection", func() bool { return proxy.accepted.Load() > before })
	c.await("the worker's two jobs, and no departure", func() bool {
		var list apitypes.Workers
		c.api("GET", "workers", nil, &list)
		return c.listedJobs() == 2 && len(list.Gone) == 0
	})

	finishFirst()
	finishSecond()
	c.drain("jobs")
}

// listedJobs returns how many jobs the list of workers shows.
func (c *trial) listedJobs() (count int) {
	var list apitypes.Workers
	c.api("GET", "workers", nil, &list)
	for _, worker := range list.Workers {
		count += len(worker.Held)
	}
	return count
}

//go:build e2e

package workers

import (
	"sync/atomic"
	"syscall"
	"time"
)

// shutdownDeadline interrupts a job on its only attempt. The handler's reaction is "raise" or "ignore".
func (c *trial) shutdownDeadline(reaction string, earliestExit time.Duration) {
	c.serve()
	c.set("max_deliveries", 1)
	job := "stop " + reaction
	w := c.work(workerOptions{shutdownTimeout: 1})
	c.put("jobs", job)
	c.awaitEvent("start", job, 1)

	start := time.Now()
	w.signal(syscall.SIGTERM, false)
	c.awaitEvent("signaled", job, 1)
	if got := time.Since(start); got < 900*time.Millisecond {
		c.Errorf("the handler was signaled after %v, want 1 s", got)
	}

	w.WantExit(0)
	if got := time.Since(start); got < earliestExit {
		c.Errorf("the worker exited after %v, want at least %v", got, earliestExit)
	}
	c.wantStopped(1, 1)
	if q := c.counts("jobs"); q.Lapsed != 0 || q.FailedAttemptsTotal != 0 {
		c.Errorf("got %+v, want a release that blames no job", q.Counts)
	}
}

// secondSignal interrupts a job that then returns, in a worker without a shutdown timeout.
func (c *trial) secondSignal() {
	c.serve()
	const job = "stop return"
	w := c.work(workerOptions{})
	c.put("jobs", job)
	c.awaitEvent("start", job, 1)

	w.signal(syscall.SIGINT, false)
	time.Sleep(50 * time.Millisecond) // the kernel merges signals that are pending together
	w.signal(syscall.SIGINT, false)
	c.settle()
	c.settle()
	if c.events("signaled", job) > 0 {
		c.Fatal("a signal that was repeated at once has interrupted the job")
	}

	w.signal(syscall.SIGINT, false)
	w.WantExit(0)
	c.wantStopped(1, 1) // the handler has seen the signal, so it may have stopped early
}

// shutdownOfCanceledMember interrupts a member of a canceled batch, whose callback waits for the worker's reply. With a
// short lease, the worker learns of the cancellation first.
func (c *trial) shutdownOfCanceledMember(reaction string, lease int) {
	c.serve()
	c.openBatch()
	job := "stop " + reaction
	c.api("POST", "queues/jobs/messages", map[string]any{"body_base64": []byte(job), "join": testBatch, "dedup": "member"}, nil)

	proxy, replied := c.watchReplies()
	w := c.work(workerOptions{url: patientURL(proxy), lease: lease, shutdownTimeout: 1})
	c.awaitEvent("start", job, 1)
	c.server.Connect(c).Do("delete reports/callback=run/cancel\r\n", "DELETED")

	w.signal(syscall.SIGTERM, false)
	w.WantExit(0)
	if !replied.Load() {
		c.Fatal("the worker has left its canceled job to expire")
	}
	c.wantAllRemoved(1)
}

// watchReplies returns the address of a proxy, and whether a reply to a job has passed it.
func (c *trial) watchReplies() (address string, replied *atomic.Bool) {
	replied = new(atomic.Bool)
	return c.proxy(func(response bool, chunk []byte) bool {
		if !response && replyToJob.Match(chunk) {
			replied.Store(true)
		}
		return true
	}).address, replied
}

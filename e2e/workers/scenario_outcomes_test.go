//go:build e2e

package workers

import (
	"bytes"
	"strings"
	"sync"
	"sync/atomic"
)

// laterDelay is in seconds. qserver work gets it from a flag, and the other workers from the job alwaysLater.
const (
	laterDelay  = "0.25"
	alwaysLater = "later " + laterDelay
)

// outcomes checks the start line and both outcomes with one worker, because starting it is most of the cost. It uses no feature
// that the previous release lacks.
func (c *trial) outcomes() {
	c.serve("-auth-file", c.authFile())
	c.set("max_deliveries", 1) // every delivery is the last attempt
	c.put("jobs", alwaysLater, "bystander")
	w := c.work(workerOptions{url: patientURL(withLogin("ann", annPassword, c.server.Addr)), queues: []string{"urgent", "jobs"}})

	c.awaitEvent("end", "bystander", 1)
	c.await("a second delay", func() bool {
		again, q := c.events("start", alwaysLater) >= 2, c.counts("jobs")
		return again && q.Delayed == 1 || q.Dead > 0
	})
	if q := c.counts("jobs"); q.Dead != 0 || q.FailedAttemptsTotal != 0 || complaint.MatchString(w.Output()) {
		c.Fatalf("a delayed job counts as a failure: %+v\n%s", q.Counts, w.Output())
	}
	c.wantStartLine(w)

	// A delay that the server would refuse or ignore is an ordinary failure.
	c.put("jobs", "later 0", "later 400000000")
	c.await("two dead letters", func() bool { return c.counts("jobs").Dead == 2 })
	for _, m := range c.messages("dead") {
		if !strings.Contains(m.Error, "delay") {
			c.Errorf("the reason %.300q does not blame the delay", m.Error)
		}
	}

	c.set("max_deliveries", 100)
	c.put("jobs", "never no such customer")
	c.await("a third dead letter", func() bool { return c.counts("jobs").Dead == 3 })
	named := 0
	for _, m := range c.messages("dead") {
		if summary, _, _ := strings.Cut(m.Error, "\n"); strings.Contains(summary, "no such customer") {
			named++
		}
	}
	if starts := c.events("start", "never no such customer"); starts != 1 || named != 1 {
		c.Errorf("the job started %d times, want once and its cause as the reason: %+.300v", starts, c.messages("dead"))
	}
}

func (c *trial) wantStartLine(w *workerProcess) {
	c.Helper()
	var lines []string
	c.await("the start line", func() bool { return strings.Contains(w.Output(), c.server.Addr) })
	for line := range strings.Lines(w.Output()) {
		if strings.Contains(line, c.server.Addr) && strings.Contains(line, "urgent") && strings.Contains(line, "jobs") {
			lines = append(lines, line)
		}
	}

	escaped := strings.TrimSuffix(withLogin("", annPassword, ""), "@")
	if len(lines) != 1 || strings.Contains(w.Output(), annPassword) || strings.Contains(w.Output(), escaped) {
		c.Errorf("want one line with the server and the queues, and no password:\n%s", w.Output())
	}
}

// laterInGroupAndBatch delays a batch's member that heads an ordered group, and cancels it as it asks for another delay.
func (c *trial) laterInGroupAndBatch() {
	c.serve()
	c.openBatch()
	p := c.produce(patientURL(c.server.Addr))
	c.enqueue(p, "jobs", enqueueOptions{Batch: testBatch, Group: "g", GroupLimit: "ordered"}, alwaysLater)
	c.enqueue(p, "jobs", enqueueOptions{Group: "g", GroupLimit: "ordered"}, "second")

	var delays atomic.Int32
	canceled := make(chan struct{})
	resume := sync.OnceFunc(func() { close(canceled) })
	defer resume()
	proxy := c.proxy(func(response bool, chunk []byte) bool {
		if !response && bytes.Contains(chunk, []byte("requeue=")) && delays.Add(1) == 2 {
			<-canceled
		}
		return true
	})
	w := c.work(workerOptions{url: patientURL(proxy.address)})
	c.await("the second request for a delay", func() bool { return delays.Load() == 2 })
	c.wantOrder(alwaysLater, alwaysLater)

	c.enqueue(p, "jobs", cancelBatch, "")
	resume()
	c.wantAllRemoved(1)
	c.awaitEvent("end", "second", 1)
	c.wantQuietEnd(w)
	c.wantOrder(alwaysLater, alwaysLater, "second", "next")
}

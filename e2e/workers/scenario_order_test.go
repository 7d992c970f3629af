//go:build e2e

package workers

import (
	"regexp"
	"strings"
	"sync/atomic"
)

var oneAtATime = enqueueOptions{Group: "g", GroupLimit: 1}

// bulkOrderInOutage meets a node without a leader, which closes the connection after the first job, and then loses responses.
func (c *trial) bulkOrderInOutage() {
	c.serve()
	var lost atomic.Bool
	proxy := c.proxy(func(response bool, chunk []byte) bool {
		return !response || !storedResponse.Match(chunk) || lost.Swap(true)
	})
	jobs := numberedJobs(30)
	c.enqueue(c.produce(patientURL(c.leaderless(), proxy.address)), "jobs", oneAtATime, jobs...)
	c.wantTaken(jobs...)
}

// bulkOrderInFullQueue has space for the small jobs of a group, but not for the large one before them.
func (c *trial) bulkOrderInFullQueue() {
	c.serve()
	c.set("max_bytes", "1KiB")
	refusal := regexp.MustCompile(`(?m)^NS`)
	var lose atomic.Bool
	proxy := c.proxy(func(response bool, chunk []byte) bool {
		if !response || !refusal.Match(chunk) || !lose.Swap(false) {
			return true
		}
		c.set("max_bytes", "1MiB")
		return false
	})
	p := c.produce(patientURL(proxy.address))
	jobs := append([]string{"first", strings.Repeat("x", 2000)}, numberedJobs(1100)...) // more than one chunk
	if got := c.tryEnqueue(p, "jobs", oneAtATime, jobs...).Error; !strings.Contains(got, "full") {
		c.Errorf("got the error %q, want a full queue", got)
	}
	c.wantTaken("first")

	lose.Store(true) // the client does not learn of the refusal, and its resend finds space
	c.enqueue(p, "jobs", oneAtATime, jobs[:5]...)
	c.wantTaken(jobs[:5]...)
}

// wantTaken empties the queue, which must deliver exactly these jobs.
func (c *trial) wantTaken(jobs ...string) {
	c.Helper()
	if c.wantItems(len(jobs)); c.Failed() {
		c.FailNow()
	}
	for i, want := range jobs {
		if got := c.take().Body; got != want {
			c.Fatalf("job %d is %.20q, want %.20q", i, got, want)
		}
	}
}

// retryInOrderedQueue expects a framework's own retry to hold back the next job of its group.
func (c *trial) retryInOrderedQueue() {
	const failing, next = "fail no paper", "next"
	c.serve()
	producer := c.produce(patientURL(c.server.Addr))
	var bodies []string
	for _, job := range []string{failing, next} {
		c.enqueue(producer, "jobs", oneAtATime, job)
		bodies = append(bodies, c.take().Body) // with its own limit, the message would override the queue's
	}
	c.set("group_limit", "ordered")
	for _, body := range bodies {
		c.api("POST", "queues/jobs/messages", map[string]string{"body": body, "group": "g"}, nil)
	}

	cmd := c.subject.worker(c.T, workerOptions{url: patientURL(c.server.Addr), queues: []string{"jobs"}})
	cmd.Env = append(cmd.Env, "RETRIES=1", "RETRY_DELAY=1000")
	c.spawn(cmd)
	c.awaitEvent("start", next, 1)
	if runs := c.events("start", failing); runs != 2 {
		c.Errorf("the next job started after %d of the first one's 2 runs", runs)
	}
}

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

// retryInOrderedQueue expects a warning from the frameworks that retry with a new message.
func (c *trial) retryInOrderedQueue() {
	c.serve()
	c.enqueue(c.produce(patientURL(c.server.Addr)), "jobs", oneAtATime, "fail no paper")
	body := c.take().Body // with its own limit, the message would override the queue's
	c.set("group_limit", "ordered")
	c.api("POST", "queues/jobs/messages", map[string]string{"body": body, "group": "g"}, nil)
	w := c.work(workerOptions{retry: true, backoff: 1})
	c.await("the warning", func() bool { return strings.Contains(w.Output(), "loses its place in an ordered group") })
}

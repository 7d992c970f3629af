//go:build e2e

package workers

import (
	"fmt"
	"slices"
	"strings"
)

// failingJobs has more failing jobs than a worker can try within their backoff. If they kept their position, one of them
// would always be ready before the good jobs.
func (c *trial) failingJobs() {
	// The starting settings put every retry at the back, which would hide a package that does not. The command leaves
	// that to the Go package.
	if c.subject.name == "command" {
		c.serveProduction()
	} else {
		c.serve()
	}

	c.set("backoff", "fixed:1ms")
	var failing []string
	for i := range 20 {
		failing = append(failing, fmt.Sprint("fail no paper ", i))
	}
	good := numberedJobs(3)
	jobs := slices.Concat(failing, good)
	c.put("jobs", jobs...)
	o := workerOptions{retry: true}
	if c.subject.name == "node-function" {
		o.concurrency = 1 // jobs that arrive on different connections can start in either order
	}
	c.work(o)
	c.await("as many starts as jobs", func() bool { return len(c.logged("start ")) >= len(jobs) })
	for i, start := range c.logged("start ")[:len(jobs)] {
		if !strings.HasPrefix(start, jobHash(jobs[i])) {
			c.Fatalf("a retry ran before the first attempt of %q", jobs[i])
		}
	}

	// A framework may retry with a new message. The ack of the old one is a failure too.
	c.awaitEvent("start", failing[0], 2)
	c.await("the count of each first attempt", func() bool {
		q := c.counts("jobs")
		return q.FailedAttemptsTotal >= int64(len(failing)) && q.AckedTotal-q.HandledFailuresTotal >= int64(len(good))
	})
	if q := c.counts("jobs"); q.AckedTotal-q.HandledFailuresTotal != int64(len(good)) {
		c.Errorf("%d jobs count as successes, want %d", q.AckedTotal-q.HandledFailuresTotal, len(good))
	}
	c.wantOnce(good...)
}

//go:build e2e

package workers

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

// TestLeaderKilledAndFrozen repeats the scenarios of outages on the production set-up, with workers at full speed.
func TestLeaderKilledAndFrozen(t *testing.T) {
	t.Parallel()
	for _, s := range subjects {
		if _, lacks := s.lacks[concurrency]; lacks || s.repeats() {
			continue
		}
		t.Run(s.name, func(t *testing.T) {
			testmode.NeedFull(t)
			runLeaderLoss(newTrial(t, s))
		})
	}
}

func runLeaderLoss(c *trial) {
	const jobsPerFault, batch = 5000, 500
	prod := harness.StartProduction(c.T, "-drain", "0s")
	patient := clusterURL(c, prod)
	producer := c.produce(patient)
	c.server = prod.Leader()
	c.work(workerOptions{url: strings.Replace(patient, "timeout=50", "timeout=3", 1), concurrency: 10, lease: 10, retry: true})

	var jobs []string
	for _, fault := range []struct{ begin, end func(*harness.Process) }{
		{(*harness.Process).Kill, (*harness.Process).Start},
		{(*harness.Process).Suspend, (*harness.Process).Resume},
	} {
		// The pause lets a backlog build up, so that the fault meets the worker in the middle of it.
		c.api("POST", "queues/jobs/pause", nil, nil)
		first := len(jobs)
		for i := range jobsPerFault {
			jobs = append(jobs, fmt.Sprint("job ", first+i))
		}
		for part := range slices.Chunk(jobs[first:], batch) {
			c.enqueue(producer, "jobs", enqueueOptions{}, part...)
		}
		leader := prod.Leader()
		c.server = prod.Follower()
		c.api("POST", "queues/jobs/resume", nil, nil)

		c.awaitEvent("end", jobs[first+batch], 1)
		fault.begin(leader)
		c.Logf("the fault began after %d runs", len(c.logged("end ")))
		c.awaitEvent("end", jobs[len(jobs)-1], 1)
		fault.end(leader)
		if dead := c.drain("jobs").Dead; dead > 0 {
			c.Fatalf("%d jobs are dead, want none: %+.300v", dead, c.messages("dead"))
		}
	}

	ends := c.eventCounts("end")
	for _, job := range jobs {
		if ends[jobHash(job)] == 0 {
			c.Fatalf("the job %q never ran", job)
		}
	}
	c.Logf("%d jobs ran %d times", len(jobs), len(c.logged("end ")))
}

//go:build e2e

package workers

import (
	"encoding/json"
	"strings"
	"time"
)

// lastAttempt fails a job in a queue without a limit, and then with one and no attempts to spare.
func (c *trial) lastAttempt() {
	c.serve()
	const job = "fail no paper"
	c.put("jobs", job)
	enqueued := c.messages("ready")[0].Enqueued.UnixMilli()

	c.work(workerOptions{backoff: 600})
	for attempt := 1; attempt < 3; attempt++ {
		c.awaitEvent("start", job, attempt)
		c.await("the failure", func() bool { return c.counts("jobs").Delayed == 1 })
		c.set("max_deliveries", 3)
		c.skipBackoff()
	}
	c.wantDead("no paper")

	starts := c.logged("start " + jobHash(job))
	for i, line := range starts {
		var got struct {
			Last     bool  `json:"last_attempt"`
			Enqueued int64 `json:"enqueued_ms"`
		}
		c.must(json.Unmarshal([]byte(line), &got))
		if last := i == len(starts)-1; got.Last != last || got.Enqueued != enqueued {
			c.Errorf("run %d got %s, want last_attempt %v and enqueued_ms %d", i+1, line, last, enqueued)
		}
	}
}

func (c *trial) dueTime() {
	c.serve()
	p := c.produce(patientURL(c.server.Addr))
	due := time.Now().Add(40 * 24 * time.Hour).Truncate(time.Second)
	c.enqueue(p, "jobs", enqueueOptions{At: due.Unix()}, "single")
	c.enqueue(p, "jobs", enqueueOptions{At: due.Unix()}, "in", "bulk")
	c.enqueue(p, "jobs", enqueueOptions{At: time.Now().Unix() - 3600}, "past")

	for _, o := range []enqueueOptions{{At: due.Unix(), Delay: 60}, {At: due.Unix(), TTL: 60}} {
		if got := c.tryEnqueue(p, "jobs", o, "refused").Error; !strings.Contains(strings.ToLower(got), "delay") {
			c.Errorf("%+v raised %q, want an error about the delay", o, got)
		}
	}

	if q := c.counts("jobs"); q.Delayed != 3 || q.Ready != 1 {
		c.Errorf("got %+v, want 3 delayed jobs and 1 ready", q.Counts)
	}
	for _, m := range c.messages("delayed") {
		if late := m.Due.Sub(due); late < -time.Second || late > waitLimit {
			c.Errorf("message %d is due at %v, want %v", m.ID, m.Due, due)
		}
	}
}

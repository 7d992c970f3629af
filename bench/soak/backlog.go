package soak

import (
	"bytes"
	"context"
	"fmt"

	"qserver/bench/client"
)

// Memory is a value for the servers' -memory that holds half of the standing backlog.
const Memory = "8MiB"

const (
	backlog     = "backlog"
	backlogJobs = 2100
	bodyCopies  = 40 // of a Tally's body in a job: 8,000 bytes
)

// keepBacklog keeps about backlogJobs jobs in a queue, by consuming them one by one and refilling it in bulk. Once
// producing is canceled, it drains the queue. Its requests use ctx.
func (w *Workload) keepBacklog(ctx, producing context.Context) {
	const (
		jobsPerStep = 4 // It takes one step for this many jobs of the main producer.
		minRefill   = 10
		maxRefill   = 100
	)

	conn := &client.Roaming{Addresses: w.Addresses}
	defer conn.Disconnect()

	missing := backlogJobs
	w.everyNJobs(producing, jobsPerStep, func(int) {
		if missing >= minRefill {
			missing -= w.refill(ctx, min(missing, maxRefill))
		} else if w.consume(ctx, conn, backlog, w.finishBacklogJob) {
			missing++
		}
	})

	w.drain(ctx, conn, backlog, w.finishBacklogJob)
}

// refill enqueues count jobs in one HTTP request. It returns count if they were acknowledged, and otherwise 0.
func (w *Workload) refill(ctx context.Context, count int) int {
	var lines []byte
	var jobIDs []int
	for i := range count {
		jobID, body := w.tally.Next()

		// Every job has a key, and every second one also a group, which it shares with nearby jobs.
		const numbersPerGroup = 10
		groupField := ""
		if i%2 == 1 {
			groupField = fmt.Sprintf(`, "group": "%d"`, jobID/numbersPerGroup)
		}

		largeBody := bytes.Repeat(body, bodyCopies)
		lines = fmt.Appendf(lines, `{"body": "%s", "key": "%d"%s}`+"\n", largeBody, jobID, groupField)
		jobIDs = append(jobIDs, jobID)
	}

	err := w.http(ctx, "POST", "/api/v1/queues/"+backlog+"/messages", string(lines), nil)
	w.record(ctx, bulkJobs, count, err)
	if err != nil {
		return 0
	}

	for _, jobID := range jobIDs {
		w.tally.Acknowledge(jobID)
	}
	return count
}

// finishBacklogJob records a finished backlog job, whose body must be bodyCopies copies of a Tally's body.
func (w *Workload) finishBacklogJob(body []byte) {
	first := body[:len(body)/bodyCopies]
	if !bytes.Equal(body, bytes.Repeat(first, bodyCopies)) {
		first = nil // counts as corrupt
	}
	w.tally.Finish(first)
}

package soak

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"qserver/bench/client"
)

// A chore is a short use of one feature. runChores runs the chores one at a time, on its own connection.

const (
	jobsAPI       = "/api/v1/queues/" + jobsQueue
	ttlQueue      = "expiring"
	jobsPerChore  = 10
	jobsPerBackup = 1200
)

// large is enqueued with every chore, so that the update log and the Raft log reach their full size early in a run.
var large = bytes.Repeat([]byte("0123456789abcdef"), 256<<10/16)

// chores run in rotation. Each returns how often it has used its feature; i counts the rotations.
var chores = []struct {
	feature Feature
	run     func(w *Workload, ctx context.Context, c *client.Roaming, i int) (int, error)
}{
	{TTLs, (*Workload).enqueueExpiring},
	{ExpiredLeases, (*Workload).abandonLease},
	{Disconnects, (*Workload).disconnect},
	{HTTPJobs, (*Workload).httpJob},
	{Settings, (*Workload).configure},
	{Reads, (*Workload).read},
	{Recurring, (*Workload).takeTicks},
	{Redrives, (*Workload).redrive},
}

// runChores periodically runs the next chore, which is a short use of one feature such as TTLs or redrives, until
// producing is canceled.
func (w *Workload) runChores(ctx, producing context.Context) {
	conn := &client.Roaming{Addresses: w.Addresses}
	defer conn.Disconnect()

	w.everyNJobs(producing, jobsPerChore, func(i int) {
		w.try(ctx, conn, LargeMessages, func() error { return w.passLargeMessage(conn, i) })

		chore := chores[i%len(chores)]
		rotation := i / len(chores)
		conn.Try(ctx, func() error {
			uses, err := chore.run(w, ctx, conn, rotation)
			w.record(ctx, chore.feature, uses, err)
			return err
		})
	})
}

// passLargeMessage enqueues the large message that accompanies chore i, and takes it again.
func (w *Workload) passLargeMessage(conn *client.Roaming, i int) error {
	queue := fmt.Append(nil, "large-", i%20) // empty, and so removed, between its uses
	if err := conn.Set(queue, 0, large); err != nil {
		return err
	}

	_, err := w.takeAll(conn, queue, large)
	return err
}

// takeAll gets and acks all messages of a queue, and returns their number. Each should have the body want.
func (w *Workload) takeAll(conn *client.Roaming, queue, want []byte) (count int, err error) {
	for {
		body, _, err := conn.Get(queue, 0)
		if body == nil { // The queue is empty, or the get has failed.
			return count, err
		}

		if !bytes.Equal(body, want) {
			w.tally.Identify(body) // counts it as corrupt
		}

		if _, err := conn.Delete(queue); err != nil {
			return count, err
		}
		count++
	}
}

// takeTicks consumes the messages that the recurring job "tick" has enqueued, and returns their number.
func (w *Workload) takeTicks(_ context.Context, conn *client.Roaming, _ int) (int, error) {
	return w.takeAll(conn, []byte("ticks"), []byte("tick"))
}

// enqueueExpiring enqueues a message with a short TTL, which is left to expire. That counts as one use of TTLs.
func (w *Workload) enqueueExpiring(_ context.Context, conn *client.Roaming, _ int) (int, error) {
	conn.Memcache().AppendSetTTL([]byte(ttlQueue), 2*time.Second, []byte("nobody takes this"))
	if err := conn.Flush(); err != nil {
		return 0, err
	}
	return 1, conn.ReadStored()
}

// disconnect reserves a job and closes the connection without acking it.
func (w *Workload) disconnect(_ context.Context, conn *client.Roaming, _ int) (int, error) {
	defer conn.Disconnect()

	body, _, err := conn.Get([]byte(jobsQueue), time.Second)
	reserved := min(1, len(body)) // 1 if a job arrived, and otherwise 0
	return reserved, err
}

type taken struct {
	Messages []struct {
		Body    string
		Receipt int64
	}
}

// abandonLease leases a job over HTTP and never acks it, so that the lease expires. It returns how many jobs it got.
func (w *Workload) abandonLease(ctx context.Context, _ *client.Roaming, _ int) (int, error) {
	var response taken
	err := w.http(ctx, "POST", jobsAPI+"/take", `{"lease": "1s", "wait": "1s"}`, &response)
	return len(response.Messages), err
}

// httpJob enqueues a job, and then takes and acks the next ready one, all over HTTP. It returns how many jobs it took.
func (w *Workload) httpJob(ctx context.Context, _ *client.Roaming, _ int) (int, error) {
	jobID, body := w.tally.Next()
	enqueueRequest := fmt.Sprintf(`{"body": %q}`, body)
	if err := w.http(ctx, "POST", jobsAPI+"/messages", enqueueRequest, nil); err != nil {
		return 0, err
	}
	w.tally.Acknowledge(jobID)

	var response taken
	takeRequest := fmt.Sprintf(`{"lease": %q, "wait": "1s"}`, lease)
	err := w.http(ctx, "POST", jobsAPI+"/take", takeRequest, &response)

	for _, msg := range response.Messages {
		w.tally.Finish([]byte(msg.Body))

		ackRequest := fmt.Sprintf(`{"receipts": [%d]}`, msg.Receipt)
		ackErr := w.http(ctx, "POST", jobsAPI+"/ack", ackRequest, nil)
		err = errors.Join(err, ackErr)
	}
	return len(response.Messages), err
}

// configure changes a setting of the jobs queue, and then pauses and resumes it. It returns the number of requests.
func (w *Workload) configure(ctx context.Context, _ *client.Roaming, rotation int) (int, error) {
	maxReserved := 100 + rotation%2 // alternates, so that each call is a change
	settings := fmt.Sprintf(`{"max_reserved": %d}`, maxReserved)

	settingsErr := w.http(ctx, "PATCH", jobsAPI+"/settings", settings, nil)
	pauseErr := w.http(ctx, "POST", jobsAPI+"/pause", `{"until": "2s"}`, nil) // ends even if the resume fails
	resumeErr := w.http(ctx, "POST", jobsAPI+"/resume", "", nil)

	const requests = 3
	return requests, errors.Join(settingsErr, pauseErr, resumeErr)
}

// read fetches the metrics and several read-only pages of the HTTP API. It returns the number of requests.
func (w *Workload) read(ctx context.Context, _ *client.Roaming, _ int) (uses int, err error) {
	paths := []string{
		"/metrics",
		"/api/v1/summary",
		"/api/v1/queues",
		"/api/v1/workers",
		"/api/v1/errors",
		"/api/v1/history",
		"/api/v1/audit",
		jobsAPI + "/messages?state=delayed",
	}

	for _, path := range paths {
		err = errors.Join(err, w.http(ctx, "GET", path, "", nil))
	}
	return len(paths), err
}

// redrive makes the dead letters of the jobs queue ready again. Its unused parameters let it be listed in chores.
func (w *Workload) redrive(ctx context.Context, _ *client.Roaming, _ int) (int, error) {
	return w.redriveJobsQueue(ctx)
}

// redriveJobsQueue requests a redrive of all dead letters in the jobs queue, and returns their number.
func (w *Workload) redriveJobsQueue(ctx context.Context) (int, error) {
	var action struct{ Done, Left int }
	err := w.http(ctx, "POST", jobsAPI+"/actions", `{"do": "redrive"}`, &action)
	return action.Done + action.Left, err
}

// http sends a request to the server's HTTP API, and decodes the JSON response into result unless that is nil. A body
// that ends in a newline is sent as NDJSON. Any status outside 2xx is an error.
func (w *Workload) http(ctx context.Context, method, path, body string, result any) error {
	req, err := http.NewRequestWithContext(ctx, method, "http://"+w.Admin+path, strings.NewReader(body))
	if err != nil {
		return err
	}

	req.Header.Set("Content-Type", "application/json")
	if strings.HasSuffix(body, "\n") {
		req.Header.Set("Content-Type", "application/x-ndjson")
	}

	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()

	answer, err := io.ReadAll(resp.Body)
	if err != nil {
		return err
	}
	if resp.StatusCode/100 != 2 {
		return fmt.Errorf("%s %s: %s: %.200s", method, path, resp.Status, answer)
	}

	if result == nil {
		return nil
	}
	return json.Unmarshal(answer, result)
}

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
	{TTLs, (*Workload).expire},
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
	c := &client.Roaming{Addresses: w.Addresses}
	defer c.Disconnect()

	w.everyNJobs(producing, jobsPerChore, func(i int) {
		w.try(ctx, c, LargeMessages, func() error { return w.passLargeMessage(c, i) })

		chore := chores[i%len(chores)]
		c.Try(ctx, func() error {
			n, err := chore.run(w, ctx, c, i/len(chores))
			w.record(ctx, chore.feature, n, err)
			return err
		})
	})
}

// passLargeMessage enqueues the large message that accompanies chore i, and takes it again.
func (w *Workload) passLargeMessage(c *client.Roaming, i int) error {
	queue := fmt.Append(nil, "large-", i%20) // empty, and so removed, between its uses
	if err := c.Set(queue, 0, large); err != nil {
		return err
	}
	_, err := w.takeAll(c, queue, large)
	return err
}

// takeAll empties a queue whose messages all have the same body.
func (w *Workload) takeAll(c *client.Roaming, queue, want []byte) (n int, err error) {
	for ; ; n++ {
		body, _, err := c.Get(queue, 0)
		if body == nil {
			return n, err
		}
		if !bytes.Equal(body, want) {
			w.tally.Identify(body) // counts it as corrupt
		}
		if _, err := c.Delete(queue); err != nil {
			return n, err
		}
	}
}

func (w *Workload) takeTicks(_ context.Context, c *client.Roaming, _ int) (int, error) {
	return w.takeAll(c, []byte("ticks"), []byte("tick"))
}

func (w *Workload) expire(_ context.Context, c *client.Roaming, _ int) (int, error) {
	c.Memcache().AppendSetTTL([]byte(ttlQueue), 2*time.Second, []byte("nobody takes this"))
	if err := c.Flush(); err != nil {
		return 0, err
	}
	return 1, c.ReadStored()
}

// disconnect reserves a job and closes the connection without acking it.
func (w *Workload) disconnect(_ context.Context, c *client.Roaming, _ int) (int, error) {
	defer c.Disconnect()
	body, _, err := c.Get([]byte(jobsQueue), time.Second)
	return min(1, len(body)), err
}

type taken struct {
	Messages []struct {
		Body    string
		Receipt int64
	}
}

func (w *Workload) abandonLease(ctx context.Context, _ *client.Roaming, _ int) (int, error) {
	var got taken
	err := w.http(ctx, "POST", jobsAPI+"/take", `{"lease": "1s", "wait": "1s"}`, &got)
	return len(got.Messages), err
}

func (w *Workload) httpJob(ctx context.Context, _ *client.Roaming, _ int) (int, error) {
	n, body := w.tally.Next()
	if err := w.http(ctx, "POST", jobsAPI+"/messages", fmt.Sprintf(`{"body": %q}`, body), nil); err != nil {
		return 0, err
	}
	w.tally.Acknowledge(n)
	var got taken
	err := w.http(ctx, "POST", jobsAPI+"/take", fmt.Sprintf(`{"lease": %q, "wait": "1s"}`, lease), &got)
	for _, m := range got.Messages {
		w.tally.Finish([]byte(m.Body))
		err = errors.Join(err, w.http(ctx, "POST", jobsAPI+"/ack", fmt.Sprintf(`{"receipts": [%d]}`, m.Receipt), nil))
	}
	return len(got.Messages), err
}

func (w *Workload) configure(ctx context.Context, _ *client.Roaming, i int) (int, error) {
	return 3, errors.Join(
		w.http(ctx, "PATCH", jobsAPI+"/settings", fmt.Sprintf(`{"max_reserved": %d}`, 100+i%2), nil),
		w.http(ctx, "POST", jobsAPI+"/pause", `{"until": "2s"}`, nil), // ends even if the resume fails
		w.http(ctx, "POST", jobsAPI+"/resume", "", nil))
}

func (w *Workload) read(ctx context.Context, _ *client.Roaming, _ int) (n int, err error) {
	paths := []string{"/metrics", "/api/v1/summary", "/api/v1/queues", "/api/v1/workers", "/api/v1/errors", "/api/v1/history",
		"/api/v1/audit", jobsAPI + "/messages?state=delayed"}
	for _, path := range paths {
		err = errors.Join(err, w.http(ctx, "GET", path, "", nil))
	}
	return len(paths), err
}

func (w *Workload) redrive(ctx context.Context, _ *client.Roaming, _ int) (int, error) {
	return w.redriveJobsQueue(ctx)
}

// redriveJobsQueue requests a redrive of all dead letters in the jobs queue, and returns their number.
func (w *Workload) redriveJobsQueue(ctx context.Context) (int, error) {
	var action struct{ Done, Left int }
	err := w.http(ctx, "POST", jobsAPI+"/actions", `{"do": "redrive"}`, &action)
	return action.Done + action.Left, err
}

// http sends a request to the server's HTTP API, and decodes the JSON response into v unless that is nil. A body that
// ends in a newline is sent as NDJSON. Any status outside 2xx is an error.
func (w *Workload) http(ctx context.Context, method, path, body string, v any) error {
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
	if v == nil {
		return nil
	}
	return json.Unmarshal(answer, v)
}

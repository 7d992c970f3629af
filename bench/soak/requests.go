package soak

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"qserver/bench/client"
)

const (
	progressTimeout = lease + 2*time.Minute // how long to wait without progress before failing
	pollEvery       = 50 * time.Millisecond
	noMessages      = "ready=0 reserved=0 delayed=0 dead=0"
)

// attempt connects if necessary and calls request. It records any error under the given feature, and returns it. To
// also count a success as a use of the feature, call [Workload.try] instead.
func (w *Workload) attempt(ctx context.Context, conn *client.Roaming, feature Feature, request func() error) error {
	// Try skips the callback if it cannot connect, which leaves this error in place.
	err := errors.New("cannot connect")
	conn.Try(ctx, func() error {
		err = request()
		return err
	})

	w.recordError(ctx, feature, err)
	return err
}

// try sends requests that use a feature once, and reports whether they succeeded.
func (w *Workload) try(ctx context.Context, conn *client.Roaming, feature Feature, request func() error) bool {
	if err := w.attempt(ctx, conn, feature, request); err != nil {
		return false
	}

	w.countUse(ctx, feature)
	return true
}

// sendAndRecordError connects if necessary, sends a request and returns its response. It records any error under the
// given feature.
func (w *Workload) sendAndRecordError(
	ctx context.Context, conn *client.Roaming, feature Feature, request string,
) (got string, err error) {
	err = w.attempt(ctx, conn, feature, func() error {
		got, err = w.send(ctx, conn, request)
		return err
	})
	return got, err
}

// lease leases a job without waiting. The job's Body is nil if none was ready or the request failed.
func (w *Workload) lease(ctx context.Context, conn *client.Roaming, queue string) (job client.Leased) {
	w.attempt(ctx, conn, Leases, func() (err error) {
		job, err = conn.Memcache().Lease([]byte(queue), 0, lease)
		return err
	})
	return job
}

// consume leases a job, passes its body to run and acks it. It reports whether there was a job.
func (w *Workload) consume(ctx context.Context, conn *client.Roaming, queue string, run func(body []byte)) bool {
	job := w.lease(ctx, conn, queue)
	if job.Body == nil {
		return false
	}

	run(job.Body)
	conn.Ack(ctx, []byte(queue), job.Receipt)
	return true
}

// drain consumes jobs until the server reports an empty queue. It records a wrong result and gives up if no job arrives
// for progressTimeout.
func (w *Workload) drain(ctx context.Context, conn *client.Roaming, queue string, run func(body []byte)) {
	lastProgress := time.Now()
	for ctx.Err() == nil {
		for w.consume(ctx, conn, queue, run) {
			lastProgress = time.Now()
		}

		// The command "me" returns the queue's message counts, or "EN" if there is no such queue.
		got, err := w.sendAndRecordError(ctx, conn, Leases, "me "+queue)
		isEmpty := got == "EN" || strings.Contains(got, noMessages)
		if err == nil && isEmpty {
			return
		}

		if time.Since(lastProgress) > progressTimeout {
			stalledErr := fmt.Errorf("%w: the queue %s does not drain: %s, error %v", errWrong, queue, got, err)
			w.recordError(ctx, Leases, stalledErr)
			return
		}

		time.Sleep(pollEvery)
	}
}

package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"
)

const (
	bystanderRate    = 200 // jobs a second
	bystanderWorkers = 8   // and as many producers, so that they keep up with slow round trips
)

// A bystander sends jobs through its own queue at a fixed rate, to show how much another load delays them.
type bystander struct {
	*load
	waits *latencies // from when a job was due until a worker had it
}

// openBystander connects producers and workers to a separate queue on srv, to measure how much another load delays
// unrelated jobs. Each job's wait for a worker will be added to waits.
func openBystander(ctx context.Context, srv *server, waits *latencies) (bystander, error) {
	const connections = 2 * bystanderWorkers // one producer for each worker
	options := loadOptions{layout: oneQueue, queue: "bystander", msg: newMessage(100), senders: bystanderWorkers}
	workload, err := srv.openLoad(ctx, connections, options)
	return bystander{load: workload, waits: waits}, err
}

// during measures how much the callback `do` delays unrelated jobs. While the callback runs on a new goroutine, it
// sends jobs through the bystander's own queue at a fixed rate, and adds each job's wait for a worker to b.waits. It
// fails if the callback does, or if a job is lost. Calls must not overlap.
func (b bystander) during(ctx context.Context, e *env, do func() error) error {
	loop := b.restartLoop(e)
	done := make(chan error, 1)
	go func() {
		defer loop.endWindow()
		done <- do()
	}()

	if err := loop.deliver(ctx, func() {}); err != nil {
		return errors.Join(<-done, fmt.Errorf("bystander: %w", err))
	}
	if err := b.checkAllReceived(); err != nil {
		return errors.Join(<-done, fmt.Errorf("bystander: %w", err))
	}
	return <-done
}

// restartLoop resets the bystander's message counts, and returns a new generator of jobs at a fixed rate. Its
// measurement period (the window) begins now, and lasts until the caller calls endWindow.
func (b bystander) restartLoop(e *env) *openLoop {
	// Forget the previous call. Message numbers must start at 0, because they determine when each job is due.
	b.load.seen = newLedger(b.load.senders)
	for _, sess := range b.load.sessions {
		sess.sent = 0
	}

	loop := b.newOpenLoop(e, takeOptions{mode: "wait", wait: 50 * time.Millisecond}, bystanderRate)
	loop.startTime = time.Now()
	loop.warmUpTime = 0
	loop.window = 365 * 24 * time.Hour // until endWindow
	loop.startLatency = b.waits        // All calls add their jobs' waits to the same histogram.
	loop.drainTimeout = time.Minute
	return loop
}

// reportBystanders adds a table of how long bystanders waited for a worker. These are unrelated jobs that pass through
// another queue during each case. The ratio to Redis uses the rounds' p99, which varies far less than the extremes.
func reportBystanders(e *env, cases []*shapeCase) {
	results := e.newShapeTable("The bystander's wait",
		"p99 by round, ms", "ratio to Redis", "p99.9 of all rounds", "max")
	for _, current := range cases {
		redisIndex := slices.IndexFunc(cases, func(other *shapeCase) bool {
			isRedis := !other.target.isQserver // No other server takes part.
			sameWorkload := other.shape.name == current.shape.name && other.n == current.n
			return isRedis && sameWorkload
		})

		var toRedis any // A nil cell stays empty.
		if redisIndex >= 0 && current.target.isQserver {
			toRedis = ratiosOrNone(current.p99, cases[redisIndex].p99)
		}

		p999 := duration(current.bystander.percentile(99.9))
		slowest := duration(current.bystander.percentile(100))
		results.row(current.shape.name, count(current.n), current.target.name,
			spreadOf(current.p99), toRedis, p999, slowest)
	}
}

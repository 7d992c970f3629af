package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// retryShapes are the kinds of jobs that retry during a failover.
var retryShapes = map[string]keyOption{
	"plain":   {},
	"grouped": inGroups(1000),
	"ordered": {name: "/group_limit=ordered/group=order", value: inGroups(math.MaxInt64).value},
}

type retryOptions struct {
	kinds     []string // keys of retryShapes
	jobs      int
	backoffMS int // the longest
}

// retrying measures whether retrying jobs slow down a failover. It kills the leader of an idle cluster, and then does
// the same for each kind of job while workers keep failing a backlog. It reports the times until the next enqueue and
// the next retry.
func (r *clusterRun) retrying(ctx context.Context) error {
	// Grouped jobs are refused until the cluster has switched to a data format that has groups.
	const firstFormatWithGroups = 4
	err := eventually(ctx, "the cluster accepts groups", func() bool {
		status, _, err := getJSON[struct{ Format int }](ctx, r.members[0], "/api/v1/status")
		return err == nil && status.Format >= firstFormatWithGroups
	})
	if err != nil {
		return err
	}

	idle, err := r.failovers(ctx, killAtOnce)
	if err != nil {
		return err
	}

	title := fmt.Sprintf("%v: from kill -9 of the leader, with %v jobs retrying", r.members[0], count(r.retries.jobs))
	t := r.table(title, retryColumns...)
	addRetryRow(t, retryRow{kind: "none", enqueueMedian: span(idle.at(50)), enqueueMax: span(idle.at(100))})

	for _, kind := range r.retries.kinds {
		fmt.Fprintf(r.stderr, "cluster: %s retries\n", kind)
		backlog := &retryLoad{clusterRun: r, resumed: newLatencies()}
		if err := backlog.fill(ctx, retryShapes[kind]); err != nil {
			return fmt.Errorf("%s: %w", kind, err)
		}

		loaded, err := r.failovers(ctx, backlog.retryAcrossKill)
		if err != nil {
			return fmt.Errorf("%s: %w", kind, err)
		}
		if err := backlog.finish(ctx); err != nil {
			return fmt.Errorf("%s: %w", kind, err)
		}

		addRetryRow(t, retryRow{
			kind:          kind,
			retryRate:     rate(float64(backlog.retried.Load()) / r.window.Seconds() / float64(r.turns)),
			enqueueMedian: span(loaded.at(50)),
			enqueueMax:    span(loaded.at(100)),
			ratioToIdle:   ratio(loaded.at(50)) / ratio(idle.at(50)),
			retryMedian:   span(backlog.resumed.at(50)),
			aim:           "2 at most",
		})
	}
	return nil
}

// A retryRow holds the results for one kind of job. Times count from the kill of the leader. A nil cell stays empty.
type retryRow struct {
	kind                      string
	retryRate                 any
	enqueueMedian, enqueueMax span // until the next acknowledged enqueue
	ratioToIdle               any  // enqueueMedian divided by that of the idle cluster
	retryMedian               any  // until the next retry
	aim                       any  // the target for ratioToIdle
}

var retryColumns = []string{
	"jobs", "retries/s", "next enqueue, median", "max", "median to idle", "next retry, median", "aim",
}

// addRetryRow adds r to a table that has retryColumns.
func addRetryRow(t *table, r retryRow) {
	t.row(r.kind, r.retryRate, r.enqueueMedian, r.enqueueMax, r.ratioToIdle, r.retryMedian, r.aim)
}

// A retryLoad is a backlog of jobs that always fail.
type retryLoad struct {
	*clusterRun
	queue   string
	retried atomic.Int64 // in all rounds
	resumed *latencies   // from a kill until the next retry was delivered and released
}

// fill enqueues the jobs, and then fails deliveries until there have been at least as many failures as jobs.
func (w *retryLoad) fill(ctx context.Context, put keyOption) error {
	leader, err := w.members.awaitLeader(ctx)
	if err != nil {
		return err
	}
	l, err := openShape(ctx, leader, shapeConnections, shape{put: put}, int64(w.retries.jobs), w.msg)
	if err != nil {
		return err
	}
	defer l.close()
	w.queue = l.queue
	if err := l.fill(); err != nil {
		return err
	}
	var failed atomic.Int64
	return inParallel(slices.Repeat(members{leader}, shapeConnections), func(s *server) error {
		return w.work(ctx, s, func(_ time.Time, n int) bool { return failed.Add(int64(n)) < l.n })
	})
}

// work takes batches of jobs on a new connection, and releases each job with a random delay. It passes each batch's
// start time and size to the callback `more`, and stops when that returns false. Calls may run concurrently.
func (w *retryLoad) work(ctx context.Context, s *server, more func(began time.Time, n int) bool) error {
	c, err := s.dial(ctx)
	if err != nil {
		return err
	}
	defer c.Close()

	// A delete with a key such as "jobs/release=250ms" returns the job to its queue after that delay.
	worker := shapeWorker{session: &session{Conn: c}}
	backoff := func(*shapeWorker) int64 { return 1 + rand.Int64N(int64(w.retries.backoffMS)) }
	release := keyOption{name: "/release=", unit: "ms", value: backoff}
	readReleased := func() error {
		_, err := c.ReadDeleted()
		return err
	}

	key := []byte(w.queue)
	for {
		began := time.Now()
		n, err := worker.reserveBatch(key)
		if err != nil {
			return err
		}

		for range n {
			c.AppendDelete(worker.withOption(key, release))
		}
		if err := worker.exchange(n, readReleased); err != nil {
			return err
		}

		if !more(began, n) {
			return nil
		}

		// A short batch means that no more jobs are ready yet.
		if n < shapeBatch {
			time.Sleep(5 * time.Millisecond)
		}
	}
}

// reserveBatch pipelines shapeBatch gets, and returns how many messages arrived. It does not verify them.
func (w *shapeWorker) reserveBatch(key []byte) (int, error) {
	n := 0
	for range shapeBatch {
		w.AppendGet(key, 0)
	}
	err := w.exchange(shapeBatch, func() error {
		body, _, err := w.ReadValue()
		if body != nil {
			n++
		}
		return err
	})
	return n, err
}

// retryAcrossKill measures how soon retries resume after a crash of the leader. It runs a worker that fails jobs on
// each surviving node, and calls kill after w.window. It adds the time from the kill until the next retry to w.resumed.
func (w *retryLoad) retryAcrossKill(ctx context.Context, survivors members, kill func() time.Time) error {
	working, stop := context.WithTimeout(ctx, w.window+time.Minute)
	defer stop()

	// The workers call more after each batch of n jobs. The first batch that began after the kill and has a job stops
	// them all. They read killed only after down is set, so it needs no lock.
	var killed time.Time
	var down, resumed atomic.Bool
	more := func(began time.Time, n int) bool {
		w.retried.Add(int64(n))
		retriedAfterKill := n > 0 && down.Load() && began.After(killed)
		if retriedAfterKill && resumed.CompareAndSwap(false, true) {
			w.resumed.add(time.Since(killed))
			stop()
		}
		return working.Err() == nil
	}

	var workers sync.WaitGroup
	for _, s := range survivors {
		workers.Go(func() {
			for {
				if err := w.work(ctx, s, more); err == nil {
					return
				}
				// The kill closes the connection, so try again.
				if err := sleep(working, callPause); err != nil {
					return
				}
			}
		})
	}

	err := sleep(ctx, w.window)
	killed = kill()
	down.Store(true)
	workers.Wait()

	if err != nil {
		return err
	}
	if !resumed.Load() {
		return errors.New("no job was retried within a minute of the kill")
	}
	return nil
}

// finish checks that the leader counts every job, and purges them.
func (w *retryLoad) finish(ctx context.Context) error {
	leader, err := w.members.awaitLeader(ctx)
	if err != nil {
		return err
	}
	if got, err := leader.queueItems(ctx, w.queue); err != nil || got != int64(w.retries.jobs) {
		return errors.Join(err, fmt.Errorf("the leader counts %d jobs of %d", got, w.retries.jobs))
	}
	return leader.command(ctx, "purge", "-yes", w.queue)
}

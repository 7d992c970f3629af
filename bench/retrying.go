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

// enqueueOptionByKind has the key option for each kind of job that retries during a failover.
var enqueueOptionByKind = map[string]keyOption{
	"plain":   {},
	"grouped": inGroups(1000),
	"ordered": {name: "/group_limit=ordered/group=order", value: inGroups(math.MaxInt64).value},
}

type retryOptions struct {
	kinds     []string // keys of enqueueOptionByKind
	jobs      int
	backoffMS int // the longest
}

// retrying measures whether retrying jobs slow down a failover. It kills the leader of an idle cluster, and then does
// the same for each kind of job while workers keep failing a backlog. It reports the times until the next enqueue and
// the next retry.
func (r *clusterRun) retrying(ctx context.Context) error {
	// Some kinds of jobs use message groups, which a new cluster refuses until it has upgraded its data format.
	if err := r.awaitGroupSupport(ctx); err != nil {
		return err
	}

	idleTimes, err := r.timeFailovers(ctx, killAtOnce)
	if err != nil {
		return err
	}

	clusterName := r.members[0].String()
	title := fmt.Sprintf("%s: from kill -9 of the leader, with %v jobs retrying", clusterName, count(r.retries.jobs))
	results := r.table(title, retryColumns...)
	addRetryRow(results, retryRow{
		kind:          "none",
		enqueueMedian: duration(idleTimes.percentile(50)),
		enqueueMax:    duration(idleTimes.percentile(100)),
	})

	for _, kind := range r.retries.kinds {
		fmt.Fprintf(r.stderr, "cluster: %s retries\n", kind)
		row, err := r.measureRetryKind(ctx, kind, idleTimes)
		if err != nil {
			return fmt.Errorf("%s: %w", kind, err)
		}
		addRetryRow(results, row)
	}
	return nil
}

// awaitGroupSupport waits until the cluster has switched to a data format that has groups. It refuses grouped jobs
// before.
func (r *clusterRun) awaitGroupSupport(ctx context.Context) error {
	const firstFormatWithGroups = 4
	return eventually(ctx, "the cluster accepts groups", func() bool {
		status, _, err := getJSON[struct{ Format int }](ctx, r.members[0], "/api/v1/status")
		return err == nil && status.Format >= firstFormatWithGroups
	})
}

// measureRetryKind measures the time from a kill of the leader until the next acknowledged enqueue, while one kind of
// job is retrying. It compares that with idleTimes, the same measurement on an idle cluster.
func (r *clusterRun) measureRetryKind(ctx context.Context, kind string, idleTimes *latencies) (retryRow, error) {
	backlog := &retryLoad{clusterRun: r, timesToRetry: newLatencies()}
	if err := backlog.fill(ctx, enqueueOptionByKind[kind]); err != nil {
		return retryRow{}, err
	}

	timesToEnqueue, err := r.timeFailovers(ctx, backlog.retryAcrossKill)
	if err != nil {
		return retryRow{}, err
	}
	if err := backlog.verifyAndPurge(ctx); err != nil {
		return retryRow{}, err
	}

	median := timesToEnqueue.percentile(50)
	idleMedian := idleTimes.percentile(50)
	retriesPerSecond := float64(backlog.retried.Load()) / r.window.Seconds() / float64(r.rounds)
	return retryRow{
		kind:          kind,
		retryRate:     rate(retriesPerSecond),
		enqueueMedian: duration(median),
		enqueueMax:    duration(timesToEnqueue.percentile(100)),
		ratioToIdle:   ratio(float64(median) / float64(idleMedian)),
		retryMedian:   duration(backlog.timesToRetry.percentile(50)),
		targetRatio:   "2 at most",
	}, nil
}

// A retryRow holds the results for one kind of job. Times count from the kill of the leader. A nil cell stays empty.
type retryRow struct {
	kind                      string
	retryRate                 any
	enqueueMedian, enqueueMax duration // until the next acknowledged enqueue
	ratioToIdle               any      // enqueueMedian divided by that of the idle cluster
	retryMedian               any      // until the next retry
	targetRatio               any      // the target for ratioToIdle
}

var retryColumns = []string{
	"jobs", "retries/s", "next enqueue, median", "max", "median to idle", "next retry, median", "aim",
}

// addRetryRow adds row to a table that has retryColumns.
func addRetryRow(t *table, row retryRow) {
	t.row(row.kind, row.retryRate, row.enqueueMedian, row.enqueueMax, row.ratioToIdle, row.retryMedian, row.targetRatio)
}

// A retryLoad is a backlog of jobs that always fail.
type retryLoad struct {
	*clusterRun
	queue        string
	retried      atomic.Int64 // in all rounds
	timesToRetry *latencies   // from a kill until the next retry was delivered and released
}

// fill enqueues the jobs, and then fails deliveries until there have been at least as many failures as jobs.
func (w *retryLoad) fill(ctx context.Context, enqueueOption keyOption) error {
	leader, err := w.members.awaitLeader(ctx)
	if err != nil {
		return err
	}

	jobCount := int64(w.retries.jobs)
	backlog, err := openBacklog(ctx, leader, shapeConnections, shape{enqueueOption: enqueueOption}, jobCount, w.msg)
	if err != nil {
		return err
	}
	defer backlog.close()

	w.queue = backlog.queue
	if err := backlog.fill(); err != nil {
		return err
	}

	var failures atomic.Int64
	needsMoreFailures := func(_ time.Time, justFailed int) bool {
		return failures.Add(int64(justFailed)) < jobCount
	}
	serverByWorker := slices.Repeat(members{leader}, shapeConnections) // All workers connect to the leader.
	return inParallel(serverByWorker, func(s *server) error { return w.failJobsWhile(ctx, s, needsMoreFailures) })
}

// failJobsWhile takes batches of jobs on a new connection, and releases each job with a random delay. It passes each
// batch's start time and size to shouldContinue, and stops when that returns false. Calls may run concurrently.
func (w *retryLoad) failJobsWhile(
	ctx context.Context, node *server, shouldContinue func(began time.Time, jobCount int) bool,
) error {
	conn, err := node.dial(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()

	worker := batchWorker{session: &session{Conn: conn}}
	releaseOption := randomReleaseOption(w.retries.backoffMS)
	key := []byte(w.queue)
	for {
		began := time.Now()
		tags, err := worker.reserveBatch(key)
		if err != nil {
			return err
		}
		if err := worker.releaseBatch(key, tags, releaseOption); err != nil {
			return err
		}

		jobCount := len(tags)
		if !shouldContinue(began, jobCount) {
			return nil
		}

		// A short batch means that no more jobs are ready yet.
		if jobCount < workerBatchSize {
			time.Sleep(5 * time.Millisecond)
		}
	}
}

// randomReleaseOption returns the option that makes a delete return its job to the queue after 1 to mostMS
// milliseconds, as in "jobs/release=250ms".
func randomReleaseOption(mostMS int) keyOption {
	backoff := func(*batchWorker) int64 { return 1 + rand.Int64N(int64(mostMS)) }
	return keyOption{name: "/release=", unit: "ms", value: backoff}
}

// reserveBatch pipelines workerBatchSize tagged gets, and returns the tags of those that found a message. It does not
// verify the messages.
func (w *batchWorker) reserveBatch(key []byte) (tags []int64, err error) {
	for tag := range int64(workerBatchSize) {
		w.AppendGet(w.withOption(key, tagOption(tag)), noWait)
	}

	var tag int64
	err = w.exchange(workerBatchSize, func() error {
		body, _, err := w.ReadValue()
		if body != nil {
			tags = append(tags, tag)
		}
		tag++
		return err
	})
	return tags, err
}

// releaseBatch pipelines a delete with the option release for each tag. It does not check that they find a message.
func (w *batchWorker) releaseBatch(key []byte, tags []int64, release keyOption) error {
	for _, tag := range tags {
		w.AppendDelete(w.withOption(w.withOption(key, tagOption(tag)), release))
	}

	return w.exchange(len(tags), func() error {
		_, err := w.ReadDeleted()
		return err
	})
}

// retryAcrossKill measures how soon retries resume after a crash of the leader. It runs a worker that fails jobs on
// each surviving node, kills the leader after w.window, and returns the time of the kill. It adds the delay until the
// next retry to w.timesToRetry.
func (w *retryLoad) retryAcrossKill(ctx context.Context, leader *server, survivors members) (time.Time, error) {
	workersCtx, stopWorkers := context.WithTimeout(ctx, w.window+time.Minute)
	defer stopWorkers()

	// The first worker that retries a job after the kill records the delay, and stops all workers.
	watch := &retryWatch{onFirstRetry: func(sinceKill time.Duration) {
		w.timesToRetry.add(sinceKill)
		stopWorkers()
	}}

	var workers sync.WaitGroup
	for _, node := range survivors {
		workers.Go(func() { w.workAndReconnect(ctx, workersCtx, node, watch) })
	}

	err := sleep(ctx, w.window)
	killedAt := time.Now()
	leader.proc.kill()
	watch.recordKill(killedAt)
	workers.Wait()

	if err != nil {
		return killedAt, err
	}
	if !watch.resumed.Load() {
		return killedAt, errors.New("no job was retried within a minute of the kill")
	}
	return killedAt, nil
}

// workAndReconnect retries jobs on node until loopCtx ends, and reports each batch to watch. It reconnects after an
// error, because killing the leader closes the connection. Connections use ctx, so a batch in flight can still finish.
func (w *retryLoad) workAndReconnect(ctx, loopCtx context.Context, node *server, watch *retryWatch) {
	afterBatch := func(began time.Time, jobCount int) (keepGoing bool) {
		w.retried.Add(int64(jobCount))
		if jobCount > 0 && watch.claimFirstRetry(began) {
			watch.onFirstRetry(time.Since(watch.killedAt))
		}
		return loopCtx.Err() == nil
	}
	repeatUntilSuccess(loopCtx, func() error { return w.failJobsWhile(ctx, node, afterBatch) })
}

// A retryWatch finds the first batch of retries that began after the leader was killed.
type retryWatch struct {
	killedAt      time.Time // read only after down is set, so it needs no lock
	down, resumed atomic.Bool

	onFirstRetry func(sinceKill time.Duration) // called by the worker that ran that batch
}

// recordKill publishes the time of the kill to the workers.
func (r *retryWatch) recordKill(at time.Time) {
	r.killedAt = at
	r.down.Store(true)
}

// claimFirstRetry returns true only once, to the first caller whose batch began after the kill.
func (r *retryWatch) claimFirstRetry(began time.Time) bool {
	afterKill := r.down.Load() && began.After(r.killedAt)
	return afterKill && r.resumed.CompareAndSwap(false, true)
}

// repeatUntilSuccess calls do until it succeeds or ctx ends, with producerPause between the attempts.
func repeatUntilSuccess(ctx context.Context, do func() error) {
	for {
		if err := do(); err == nil {
			return
		}
		if err := sleep(ctx, producerPause); err != nil {
			return
		}
	}
}

// verifyAndPurge checks that the leader counts every job, and purges them.
func (w *retryLoad) verifyAndPurge(ctx context.Context) error {
	leader, err := w.members.awaitLeader(ctx)
	if err != nil {
		return err
	}

	got, err := leader.queueItems(ctx, w.queue)
	if err != nil || got != int64(w.retries.jobs) {
		return errors.Join(err, fmt.Errorf("the leader counts %d jobs of %d", got, w.retries.jobs))
	}

	return leader.command(ctx, "purge", "-yes", w.queue)
}

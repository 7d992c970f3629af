// Package soak exercises qserver's queue features at a fixed rate, to find lost jobs and resource leaks.
//
// A [Workload] generates the traffic and reports an [Outcome]. A [Trend] tells whether a resource keeps growing.
// Start reading at [Start].
package soak

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"qserver/bench/client"
	"qserver/bench/tally"
)

const (
	jobsQueue            = "jobs"
	workers              = 4
	lease                = 20 * time.Second
	maxDeliveries        = 3
	jobsPerConn          = 25 // a worker then reconnects
	maxWrongResultsShown = 10 // wrong results that are reported in full
	outageErrors         = 10 // fewer errors in a row may each have met a restart
)

// ErrCorrupt marks an error of Options.Backup that no restart excuses.
var ErrCorrupt = errors.New("corrupt backup")

// Options describe a single server or a cluster.
type Options struct {
	Addresses []string // memcached protocol
	Admin     string   // HTTP address of one server
	Rate      int      // jobs per second; all other work scales with it
	Restarts  bool     // requests may fail
	Backup    func(context.Context) error
}

// A Workload is producers, workers and an operator that run until Finish or Stop.
//
// Except for extendOutageLocked, its methods and their callbacks are called without mu. Finish reads the guarded fields
// without it, once all goroutines have ended. The tally does its own locking, and each connection belongs to one
// goroutine. Where a method takes two contexts, producing ends its loop and ctx covers its requests.
type Workload struct {
	Options
	tally tally.Tally

	restartEpoch atomic.Int64 // odd during Disturb
	misordered   int          // written only by runGroups
	pastKeys     []keyModel   // by round; used only by runKey
	callbackIDs  []uint64     // of the messages, by round; used only by runBatch

	stopProducing, stopWorking context.CancelFunc
	producers, workers         sync.WaitGroup

	mu           sync.Mutex // guards the fields below
	featureUses  map[Feature]int
	failures     map[int]int  // by job
	runs         map[int]*run // the latest, by job
	err          error        // of the first request that must not have failed
	wrongResults []error
	outages      map[Feature]outage
}

// An outage is the failed requests since a feature's last use.
type outage struct {
	since    time.Time
	requests int
}

// Start configures the queues, and starts the producers and workers in the background. The caller must end them with
// [Workload.Finish] or [Workload.Stop].
func Start(ctx context.Context, options Options) (*Workload, error) {
	w := &Workload{
		Options:     options,
		featureUses: make(map[Feature]int),
		failures:    make(map[int]int),
		runs:        make(map[int]*run),
		outages:     make(map[Feature]outage),
	}

	if err := w.configureQueues(ctx); err != nil {
		return nil, err
	}

	ctx, w.stopWorking = context.WithCancel(ctx)
	w.startProducers(ctx)
	for i := range workers {
		w.workers.Go(func() { w.work(ctx, i) })
	}
	return w, nil
}

// startProducers starts the producers with a context of their own, so that Finish can stop them while the workers drain
// the queue.
func (w *Workload) startProducers(ctx context.Context) {
	var producing context.Context
	producing, w.stopProducing = context.WithCancel(ctx)

	w.producers.Go(func() { w.produce(ctx, producing) })
	w.producers.Go(func() { w.runChores(ctx, producing) })
	w.producers.Go(func() { w.runScripts(ctx, producing) })
	w.producers.Go(func() { w.keepBacklog(ctx, producing) })
	w.producers.Go(func() { w.repeatRounds(ctx, producing, w.runGroups) })
	w.producers.Go(func() { w.repeatRounds(ctx, producing, w.runKey) })
	w.producers.Go(func() { w.repeatRounds(ctx, producing, w.runBatch) })

	w.producers.Go(func() {
		w.everyNJobs(producing, jobsPerBackup, func(int) {
			err := w.Backup(ctx)
			w.record(ctx, Backups, 1, err)
		})
	})
}

// repeatRounds periodically calls round, with a connection of its own, until producing is canceled.
func (w *Workload) repeatRounds(ctx, producing context.Context, round func(context.Context, *client.Roaming, int)) {
	conn := &client.Roaming{Addresses: w.Addresses}
	defer conn.Disconnect()

	w.everyNJobs(producing, jobsPerChore, func(i int) { round(ctx, conn, i) })
}

// configureQueues creates the settings and the recurring job that the workload relies on.
func (w *Workload) configureQueues(ctx context.Context) error {
	settings := fmt.Sprintf(`{"max_deliveries": %d, "backoff": "fixed:200ms", "dedup_window": "1m"}`, maxDeliveries)
	return errors.Join(
		w.http(ctx, "PATCH", jobsAPI+"/settings", settings, nil),
		w.http(ctx, "PATCH", "/api/v1/patterns/script-limited-items*/settings", `{"max_items": 2}`, nil),
		w.http(ctx, "PATCH", "/api/v1/patterns/script-limited-rate*/settings", `{"rate": 0.5}`, nil),
		w.http(ctx, "PATCH", "/api/v1/patterns/script-limited-bytes*/settings", `{"max_bytes": 4}`, nil),
		w.http(ctx, "PATCH", "/api/v1/patterns/script-limited-deliveries*/settings", `{"max_deliveries": 1}`, nil),
		w.http(ctx, "PUT", "/api/v1/cron/tick", `{"queue": "ticks", "line": "every 1s", "body": "tick"}`, nil))
}

// everyNJobs calls do at once, and then each time that n more jobs are due, until ctx ends.
func (w *Workload) everyNJobs(ctx context.Context, n int, do func(i int)) {
	interval := time.Duration(n) * time.Second / time.Duration(w.Rate)
	ticker := time.NewTicker(interval)
	defer ticker.Stop()

	for i := 0; ctx.Err() == nil; i++ {
		do(i)

		select {
		case <-ticker.C:
		case <-ctx.Done():
		}
	}
}

// record adds to the number of uses of a feature if err is nil. Otherwise it decides whether err fails the run, and if
// so keeps it for Finish. It takes w.mu.
func (w *Workload) record(ctx context.Context, feature Feature, uses int, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()

	switch {
	case err == nil:
		w.featureUses[feature] += uses
		if uses > 0 {
			delete(w.outages, feature) // The feature works again.
		}
	case errors.Is(err, errWrong):
		w.wrongResults = append(w.wrongResults, fmt.Errorf("%s: %w", feature, err))
	case w.err != nil || ctx.Err() != nil:
		// Ignore it: the run has already failed, or is being stopped.
	case !w.Restarts || errors.Is(err, ErrCorrupt):
		// No server restart can explain this error.
		w.err = fmt.Errorf("%s: %w", feature, err)
	default:
		// A restart may explain it, so it fails the run only if the outage lasts too long.
		w.err = w.extendOutageLocked(feature, err)
	}
}

// recordError records err, if any, without counting a use of the feature.
func (w *Workload) recordError(ctx context.Context, feature Feature, err error) {
	w.record(ctx, feature, 0, err)
}

// countUse counts one successful use of a feature.
func (w *Workload) countUse(ctx context.Context, feature Feature) { w.record(ctx, feature, 1, nil) }

// extendOutageLocked counts a failed request, and returns an error once the feature has failed for longer than a
// restart explains. The caller must hold w.mu.
func (w *Workload) extendOutageLocked(feature Feature, err error) error {
	current, ongoing := w.outages[feature]
	if !ongoing {
		current.since = time.Now()
	}
	current.requests++
	w.outages[feature] = current

	if current.requests < outageErrors || time.Since(current.since) < progressTimeout {
		return nil
	}
	return fmt.Errorf("%s: failing since %s: %w", feature, current.since.Format(time.TimeOnly), err)
}

// pace sleeps for as long as the producer takes to enqueue jobsPerChore jobs. It separates the steps of a round, so
// that restarts fall between them.
func (w *Workload) pace() { time.Sleep(jobsPerChore * time.Second / time.Duration(w.Rate)) }

// produce enqueues w.Rate jobs per second until producing is canceled. Its requests use ctx.
func (w *Workload) produce(ctx, producing context.Context) {
	conn := &client.Roaming{Addresses: w.Addresses}
	defer conn.Disconnect()

	const jobsPerTick = 1
	w.everyNJobs(producing, jobsPerTick, func(tick int) { w.enqueueJob(ctx, conn, tick) })
}

// enqueueJob enqueues one job, and records in w.tally if the server acknowledges it, so that a loss is noticed. tick
// counts the calls, and selects the server feature that the job exercises: a delay, a dedup ID or a priority.
func (w *Workload) enqueueJob(ctx context.Context, conn *client.Roaming, tick int) {
	const noFlags = 0

	jobID, body := w.tally.Next()
	feature, keySuffix := enqueueOption(tick, jobID)
	key := []byte(jobsQueue + keySuffix) // such as "jobs/pri=3"

	w.try(ctx, conn, feature, func() error {
		if err := conn.Set(key, noFlags, body); err != nil {
			return err
		}
		w.tally.Acknowledge(jobID)

		if feature != Duplicates {
			return nil
		}

		// Repeat the dedup ID. The server must discard this message.
		return conn.Set(key, noFlags, []byte("counts as corrupt if it is delivered"))
	})
}

// enqueueOption returns the feature that the producer's enqueue uses at the given tick, and the key option for it.
func enqueueOption(tick, jobID int) (feature Feature, option string) {
	switch tick % 4 {
	case 1:
		return Delays, fmt.Sprintf("/delay=%dms", 100+tick%3000)
	case 2:
		return Duplicates, fmt.Sprint("/dedup=", jobID)
	default:
		return Priorities, fmt.Sprint("/pri=", tick%7)
	}
}

// work runs one worker. Until ctx ends, it leases jobs, fails some on purpose and acks the others. It also reconnects
// regularly, so that a leak per connection would show.
func (w *Workload) work(ctx context.Context, worker int) {
	conn := &client.Roaming{Addresses: w.Addresses, Next: worker}
	defer conn.Disconnect()

	for i := 1; ctx.Err() == nil; i++ {
		if i%jobsPerConn == 0 {
			conn.Disconnect()
			w.countUse(ctx, Reconnects)
		}

		// A finished job may be delivered again only after a server restart. The epoch changes with each restart, so
		// its value from before the lease lets finish check that.
		epochBeforeLease := w.restartEpoch.Load()
		job, ok := w.awaitJob(ctx, conn)
		if !ok {
			continue
		}

		// Identify returns the job's ID, and counts a damaged body as corrupt.
		jobID, intact := w.tally.Identify(job.Body)
		switch {
		case !intact:
			conn.Ack(ctx, []byte(jobsQueue), job.Receipt)
		case w.shouldFail(jobID):
			w.failJob(ctx, conn, job, jobID)
		default:
			w.finish(ctx, conn, job, jobID, epochBeforeLease)
		}
	}
}

// awaitJob waits up to a second to lease a job, and reports whether it got one.
func (w *Workload) awaitJob(ctx context.Context, conn *client.Roaming) (client.Leased, bool) {
	var job client.Leased
	ok := conn.Try(ctx, func() (err error) {
		job, err = conn.Memcache().Lease([]byte(jobsQueue), time.Second, lease)

		leased := 0
		if len(job.Body) > 0 {
			leased = 1
		}
		w.record(ctx, Leases, leased, err)
		return err
	})
	return job, ok && job.Body != nil
}

// failJob tells the server that this attempt at a job has failed.
func (w *Workload) failJob(ctx context.Context, conn *client.Roaming, job client.Leased, jobID int) {
	w.try(ctx, conn, Failures, func() error {
		key := fmt.Appendf(nil, "%s/fail/id=%d", jobsQueue, job.Receipt)
		reason := fmt.Append(nil, "no user ", jobID)
		return conn.Set(key, 0, reason)
	})
}

// finish records that a job has run, and acks it. epochBeforeLease is the value of the restart counter, w.restartEpoch,
// when the job was requested. It serves to tell whether a server restart explains a repeated run.
func (w *Workload) finish(
	ctx context.Context, conn *client.Roaming, job client.Leased, jobID int, epochBeforeLease int64,
) {
	w.tally.Finish(job.Body)

	// An unexplained repeat is reported as a failure of the lease feature.
	jobRun, err := w.beginRun(jobID, epochBeforeLease)
	w.recordError(ctx, Leases, err)

	// Send the first ack directly, because conn.Ack, which retries, reports a deletion only by one of its retries.
	var deleted bool
	responded := conn.Try(ctx, func() (err error) {
		deleted, err = conn.Memcache().Ack([]byte(jobsQueue), job.Receipt)
		return err
	})
	if !responded {
		deleted = conn.Ack(ctx, []byte(jobsQueue), job.Receipt)
	}

	if deleted {
		w.confirmAck(jobRun)
	}
}

// shouldFail reports whether this attempt at a job should fail, and if so counts the failure. A tenth of the jobs fail
// once, and a fiftieth until they are dead letters.
func (w *Workload) shouldFail(jobID int) bool {
	w.mu.Lock()
	defer w.mu.Unlock()

	plannedFailures := 0
	switch {
	case jobID%10 == 1:
		plannedFailures = 1
	case jobID%50 == 2:
		plannedFailures = maxDeliveries
	}

	if w.failures[jobID] >= plannedFailures {
		return false
	}

	w.failures[jobID]++
	return true
}

// Stop ends the work at once.
func (w *Workload) Stop() {
	w.stopWorking()
	w.producers.Wait()
	w.workers.Wait()
}

// Outcome is what became of the jobs, and how often each feature was used.
type Outcome struct {
	tally.Counts
	Used       map[Feature]int
	Misordered int // deliveries in ordered groups
	Wrong      int // failed checks, including those of the order
}

// Finish stops the producers, and waits until all jobs are done and all TTLs have expired. The outcome is valid even
// with an error.
func (w *Workload) Finish(ctx context.Context) (Outcome, error) {
	w.stopProducing()
	w.producers.Wait()
	drainErr := w.awaitEmpty(ctx)
	w.Stop()

	outcome := Outcome{
		Counts:     w.tally.Counts(time.Now()),
		Used:       w.featureUses,
		Misordered: w.misordered,
		Wrong:      len(w.wrongResults),
	}

	shown := min(len(w.wrongResults), maxWrongResultsShown)
	wrongResultsErr := errors.Join(w.wrongResults[:shown]...)
	return outcome, errors.Join(drainErr, w.err, wrongResultsErr, outcome.verdict(w.Restarts))
}

// awaitEmpty waits until the workers have finished all jobs and the messages with a TTL have expired. Meanwhile, it
// returns dead jobs to their queue. If ctx ends or the time is up first, the error says what remains.
func (w *Workload) awaitEmpty(ctx context.Context) error {
	deadline := time.Now().Add(lease + time.Minute)
	for {
		err := w.redriveAndCheckEmpty(ctx)
		if err == nil {
			return nil
		}
		if ctx.Err() != nil || time.Now().After(deadline) {
			return err
		}

		time.Sleep(200 * time.Millisecond)
	}
}

// redriveAndCheckEmpty returns dead jobs to their queue, and fails if any jobs or messages with a TTL remain. Jobs that
// it has just redriven count as remaining, so the caller repeats it until the workers have finished them.
func (w *Workload) redriveAndCheckEmpty(ctx context.Context) error {
	var page struct {
		Queues []struct {
			Name        string
			Items, Dead int
		}
	}
	var errs []error
	if err := w.http(ctx, "GET", "/api/v1/queues", "", &page); err != nil {
		errs = append(errs, err)
	}

	for _, q := range page.Queues {
		if q.Dead > 0 {
			// Only the dead letters of the jobs queue must still run. If q is another queue, this call is harmless.
			redriven, err := w.redriveJobsQueue(ctx)
			w.record(ctx, Redrives, redriven, err)
		}

		mustDrain := q.Name == jobsQueue || q.Name == ttlQueue
		remaining := q.Items
		if q.Name == jobsQueue { // the dead letters of ttlQueue have expired, as they should
			remaining += q.Dead
		}
		if mustDrain && remaining > 0 {
			errs = append(errs, fmt.Errorf("%d messages remain in the queue %s", remaining, q.Name))
		}
	}
	return errors.Join(errs...)
}

// verdict returns an error if jobs were lost or corrupt, if any ran twice without restarts, or if a feature was unused.
func (o Outcome) verdict(restarts bool) (err error) {
	if o.Lost+o.Corrupt > 0 {
		err = fmt.Errorf("%d jobs are lost and %d corrupt", o.Lost, o.Corrupt)
	}
	if o.Repeated > 0 && !restarts {
		err = errors.Join(err, fmt.Errorf("%d jobs ran twice without a restart", o.Repeated))
	}

	for _, feature := range Features {
		if o.Used[feature] == 0 {
			err = errors.Join(err, fmt.Errorf("the run used no %s", feature))
		}
	}
	return err
}

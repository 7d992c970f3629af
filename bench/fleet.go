package main

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"qserver/bench/client"
)

const (
	fleetQueue    = "deploy"
	fleetJobBytes = 200
	shortestJob   = 100 * time.Millisecond
)

type fleetOptions struct {
	workers        int
	longest, lease time.Duration
}

// A fleet is a producer and workers that outlive restarts of their servers. It records every run of every job.
// Callers, also of stop and stopProducing, must not hold mu.
type fleet struct {
	fleetOptions
	addresses     []string
	generation    atomic.Int64 // when it changes, each worker finishes its job and restarts
	stopProducing func()
	stop          func() error // returns an error if a worker received a corrupt job

	mu      sync.Mutex // guards the fields below
	jobs    []fleetJob // by number
	pending int        // jobs that are stored and have not run to their end
	corrupt error
}

type fleetJob struct {
	sent        time.Time
	stored      bool // false: the enqueue's outcome is unknown
	reconnected bool // it was acked on another connection than it was delivered on
	runs        []jobRun
}

// A jobRun is one delivery: when its get was sent, and when the response arrived.
type jobRun struct{ requestedAt, receivedAt time.Time }

// startFleet starts one producer and options.workers workers, which reconnect to the next of the servers after an
// error. The caller must end them with the fleet's stop. To let the queue drain first, call stopProducing.
func startFleet(ctx context.Context, servers members, options fleetOptions) *fleet {
	f := &fleet{fleetOptions: options}
	for _, srv := range servers {
		f.addresses = append(f.addresses, srv.addr)
	}

	ctx, cancel := context.WithCancel(ctx)
	var producer, workers sync.WaitGroup
	var enough atomic.Bool
	producer.Go(func() { f.produce(ctx, &enough) })
	for i := range options.workers {
		workers.Go(func() { f.work(ctx, i) })
	}

	f.stopProducing = func() {
		enough.Store(true)
		producer.Wait()
	}
	f.stop = func() error {
		cancel()
		producer.Wait()
		workers.Wait()
		return f.corrupt
	}
	return f
}

// locked runs the callback with f.mu held.
func (f *fleet) locked(do func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	do()
}

// produce enqueues jobs until ctx ends or enough is set. It supplies only as many as keep nine tenths of the workers
// busy. The others wait in a get, so a restart also interrupts waiting gets, and a job whose lease is lost is
// redelivered at once.
func (f *fleet) produce(ctx context.Context, enough *atomic.Bool) {
	conn := &client.Roaming{Addresses: f.addresses}
	msg := newMessage(fleetJobBytes)
	defer conn.Disconnect()

	for ctx.Err() == nil && !enough.Load() {
		id, ok := f.addJobIfNeeded()
		if !ok {
			time.Sleep(5 * time.Millisecond)
			continue
		}

		stored := conn.Try(ctx, func() error {
			return conn.Set([]byte(fleetQueue), msg.flags, msg.bodyOf(int64(id)))
		})
		if stored {
			f.locked(func() {
				f.jobs[id].stored = true
				f.pending++
			})
		}
	}
}

// addJobIfNeeded records a new job and returns its number, unless enough jobs are pending.
func (f *fleet) addJobIfNeeded() (id int, ok bool) {
	f.mu.Lock()
	defer f.mu.Unlock()

	maxPending := f.workers - f.workers/10 // A tenth of the workers should be waiting in a get.
	if f.pending >= maxPending {
		return 0, false
	}

	f.jobs = append(f.jobs, fleetJob{sent: time.Now()})
	return len(f.jobs) - 1, true
}

// work leases, runs and acks jobs until ctx is canceled or a job is corrupt. It takes f.mu to record each run.
func (f *fleet) work(ctx context.Context, worker int) {
	conn := &client.Roaming{Addresses: f.addresses, Next: worker} // Next spreads the workers over the servers.
	defer conn.Disconnect()

	expected := newMessage(fleetJobBytes) // to verify the bodies against
	random := rand.New(rand.NewPCG(1, uint64(worker)))

	var generation int64
	for ctx.Err() == nil {
		// The generation changes after each round of restarts. Reconnect then, as a redeployed worker would.
		if current := f.generation.Load(); current != generation {
			generation = current
			conn.Disconnect()
		}

		requestedAt := time.Now()
		job, ok := f.leaseJob(ctx, conn)
		if !ok {
			continue
		}

		id, isFirstRun, err := f.recordRun(expected, job, requestedAt)
		if err != nil {
			return // recordRun has saved the error for f.stop.
		}

		if err := sleep(ctx, f.jobDuration(random)); err != nil {
			return
		}

		// Ack retries until some node responds.
		reconnected := conn.Ack(ctx, []byte(fleetQueue), job.Receipt)
		f.recordAck(id, isFirstRun, reconnected)
	}
}

// leaseJob waits up to a second for a job, and reports whether it got one.
func (f *fleet) leaseJob(ctx context.Context, conn *client.Roaming) (job client.Leased, ok bool) {
	answered := conn.Try(ctx, func() (err error) {
		job, err = conn.Memcache().Lease([]byte(fleetQueue), time.Second, f.lease)
		return err
	})
	return job, answered && job.Body != nil
}

// jobDuration draws a duration that is log-uniform between shortestJob and f.longest.
func (f *fleet) jobDuration(random *rand.Rand) time.Duration {
	maxFactor := float64(f.longest) / float64(shortestJob)
	factor := math.Pow(maxFactor, random.Float64()) // from 1 to maxFactor, with each doubling equally likely
	return time.Duration(float64(shortestJob) * factor)
}

// recordAck records the end of a run. Only a job's first run makes room for the producer's next job.
func (f *fleet) recordAck(id int64, isFirstRun, reconnected bool) {
	f.mu.Lock()
	defer f.mu.Unlock()

	job := &f.jobs[id]
	job.reconnected = job.reconnected || reconnected
	if isFirstRun && job.stored {
		f.pending--
	}
}

// recordRun verifies and records a delivery. It returns the job's number, and whether this is its first run. If the job
// is corrupt or unknown, it also saves the error in f.corrupt.
func (f *fleet) recordRun(
	expected *message, job client.Leased, requestedAt time.Time,
) (id int64, isFirstRun bool, err error) {
	id, err = expected.verify(job.Body, job.Flags)

	f.locked(func() {
		if err == nil && id >= int64(len(f.jobs)) {
			err = fmt.Errorf("job %d was never enqueued", id)
		}
		if err != nil {
			f.corrupt = err
			return
		}

		history := &f.jobs[id]
		isFirstRun = len(history.runs) == 0
		history.runs = append(history.runs, jobRun{requestedAt: requestedAt, receivedAt: time.Now()})
	})
	return id, isFirstRun, err
}

package main

import (
	"context"
	"flag"
	"fmt"
	"math"
	"time"
)

var claim = scenario{
	name:    "claim",
	title:   "jobs of 300 ms at 450 a second and up: workers needed, what polling costs, where throughput levels off",
	servers: "qserver/enqueue",
	seconds: 3,
	rounds:  1,
	about: `Measures how many workers a rate needs, and what idle workers cost. A worker takes a message, sleeps for -job,
and deletes it. First, at each of -rates, workers by Little's law (L = rate × time of a job) times each of -headroom.
Then, at the first rate, L times each of -crowd in each of -modes: poll (a get, and a pause of -poll when there was none),
wait (a get that waits), batch (waits for one, then takes up to -k at once). A rate counts as sustained if at least 95 %
of the jobs ran and p99 to the start of a job is under a second.`,
	prepare: func(fs *flag.FlagSet) func(context.Context, *env) error {
		c := &claimRun{}
		fs.DurationVar(&c.jobDuration, "job", 300*time.Millisecond, "how long a job takes")
		parsedVar(fs, &c.rates, "rates", "450,1000,2000", "jobs a second, comma separated", listOf(positiveFloat))
		parsedVar(fs, &c.headroomFactors, "headroom", "1,1.1,1.33",
			"workers for each rate, as multiples of L", listOf(positiveFloat))
		parsedVar(fs, &c.surplusFactors, "crowd", "1.33,4",
			"workers for the comparison of modes, as multiples of the first rate's L", listOf(positiveFloat))

		parsedVar(fs, &c.modes, "modes", "poll,wait,batch",
			"how workers take jobs", listOf(oneOf("poll", "wait", "batch")))
		fs.DurationVar(&c.takeOptions.poll, "poll", 100*time.Millisecond, "how long a polling worker sleeps")
		fs.DurationVar(&c.takeOptions.wait, "wait", 500*time.Millisecond,
			"how long a get waits, in the modes wait and batch")
		positiveVar(fs, &c.takeOptions.batchSize, "k", 5, "jobs that a worker takes at once, in the mode batch")
		return c.run
	},
}

// claimRun holds the scenario's flags.
type claimRun struct {
	jobDuration                            time.Duration
	rates, headroomFactors, surplusFactors []float64
	modes                                  []string
	takeOptions                            takeOptions
}

// run measures how many workers each job rate needs, and then compares the ways to take jobs: polling, waiting and
// batching. Worker counts are given as factors: 2 means twice as many workers as the rate keeps busy.
func (c *claimRun) run(ctx context.Context, e *env) error {
	targets, err := e.targets(func(t target) bool {
		excluded := t.protocol == "kestrel" || t.protocol == "tycoon"
		return isQueue(t) && !excluded
	})
	if err != nil {
		return err
	}

	title := fmt.Sprintf("jobs of %s: ", duration(c.jobDuration))
	neededTable := e.table(title+"workers needed; latency until a job starts", claimColumns...)
	for _, perSecond := range c.rates {
		for _, factor := range c.headroomFactors {
			trial := claimTrial{jobsPerSecond: perSecond, workerFactor: factor, takeMode: "wait"}
			if err := c.runTrial(ctx, e, targets, trial, neededTable); err != nil {
				return err
			}
		}
	}

	// Stay at the first rate, and see what surplus workers cost the server in each mode.
	costTable := e.table(title+"what taking them costs as workers grow", claimColumns...)
	for _, factor := range c.surplusFactors {
		for _, mode := range c.modes {
			trial := claimTrial{jobsPerSecond: c.rates[0], workerFactor: factor, takeMode: mode}
			if err := c.runTrial(ctx, e, targets, trial, costTable); err != nil {
				return err
			}
		}
	}
	return nil
}

var claimColumns = []string{
	"server", "jobs a second", "L = λW", "workers", "mode",
	"through a second", "p50", "p99", "max",
	"gets a second", "server's cores", "kept up",
}

// A claimTrial is one combination of a job rate, a number of workers and a way to take jobs.
type claimTrial struct {
	jobsPerSecond float64
	workerFactor  float64 // the number of workers, as a multiple of those that the rate keeps busy
	takeMode      string  // poll, wait or batch
}

// runTrial starts the target servers, and adds a row to results for each server and round.
func (c *claimRun) runTrial(ctx context.Context, e *env, targets []target, trial claimTrial, results *table) error {
	return e.withServers(ctx, targets, func(servers []*server) error {
		return inRounds(e.rounds, servers, func(_ int, srv *server) error {
			return c.measureServer(ctx, e, srv, trial, results)
		})
	})
}

// measureServer enqueues jobs on srv at the trial's fixed rate, and measures whether the workers keep up. It adds a row
// to results, which must have claimColumns.
func (c *claimRun) measureServer(ctx context.Context, e *env, srv *server, trial claimTrial, results *table) error {
	// By Little's law, for example, 450 jobs per second of 300 ms each keep 135 workers busy.
	busyWorkers := trial.jobsPerSecond * c.jobDuration.Seconds()
	workers := roundUpWorkers(busyWorkers * trial.workerFactor)

	const producers = 4
	options := loadOptions{layout: oneQueue, queue: "jobs", msg: newMessage(200), senders: producers}
	workload, err := srv.openLoad(ctx, producers+workers, options)
	if err != nil {
		return err
	}
	defer workload.close()

	loop := workload.newOpenLoop(e, c.takeOptions, trial.jobsPerSecond)
	loop.mode = trial.takeMode
	loop.warmUpTime += c.jobDuration // No job can finish before then.
	loop.drainTimeout = time.Second + 2*c.jobDuration
	loop.doJob = func(int) error {
		time.Sleep(c.jobDuration)
		return nil
	}
	if err := loop.run(ctx); err != nil {
		return err
	}

	recordUnstartedJobs(loop)
	throughput := float64(loop.completed.Load()) / loop.window.Seconds()
	getsPerSecond := float64(loop.getsInWindow.Load()) / loop.window.Seconds()
	keptUp := keptUpVerdict(throughput, trial.jobsPerSecond, loop.startLatency)
	p50 := duration(loop.startLatency.percentile(50))
	p99 := duration(loop.startLatency.percentile(99))
	slowest := duration(loop.startLatency.percentile(100))

	results.row(
		srv.name, rate(trial.jobsPerSecond), ratio(busyWorkers), count(workers), trial.takeMode, // the setup
		rate(throughput), p50, p99, slowest, // what the workers achieved
		rate(getsPerSecond), loop.cpu, // what it cost the server
		keptUp,
	)
	return nil
}

// roundUpWorkers rounds up to a whole number of workers, and at least one.
func roundUpWorkers(workers float64) int {
	const roundingError = 1e-9 // so that 135.0000000001 gives 135, not 136
	rounded := int(math.Ceil(workers - roundingError))
	return max(rounded, 1)
}

// recordUnstartedJobs records the maximum latency for each job that was due in the window but never started.
func recordUnstartedJobs(loop *openLoop) {
	due := loop.messagesIn(loop.warmUpTime+loop.window) - loop.messagesIn(loop.warmUpTime)
	neverStarted := due - loop.startLatency.count()
	for range neverStarted {
		loop.startLatency.add(maxLatency)
	}
}

// keptUpVerdict returns "yes" if the workers completed 95% of the wanted rate and started 99% of the jobs within a second.
func keptUpVerdict(completed, wanted float64, startLatency *latencies) string {
	if completed < 0.95*wanted || startLatency.percentile(99) >= time.Second {
		return fmt.Sprintf("no: %.0f %%", 100*completed/wanted)
	}
	return "yes"
}

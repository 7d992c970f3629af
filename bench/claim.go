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
		parsedVar(fs, &c.headroomFactors, "headroom", "1,1.1,1.33", "workers for each rate, as multiples of L", listOf(positiveFloat))
		parsedVar(fs, &c.surplusFactors, "crowd", "1.33,4", "workers for the comparison of modes, as multiples of the first rate's L", listOf(positiveFloat))
		parsedVar(fs, &c.modes, "modes", "poll,wait,batch", "how workers take jobs", listOf(oneOf("poll", "wait", "batch")))
		fs.DurationVar(&c.takeOptions.poll, "poll", 100*time.Millisecond, "how long a polling worker sleeps")
		fs.DurationVar(&c.takeOptions.wait, "wait", 500*time.Millisecond, "how long a get waits, in the modes wait and batch")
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

// run measures how many workers each rate needs, and then compares the ways to take jobs.
func (c *claimRun) run(ctx context.Context, e *env) error {
	all, err := e.targets(func(t target) bool { return isQueue(t) && t.protocol != "kestrel" && t.protocol != "tycoon" })
	if err != nil {
		return err
	}

	// trial adds a row to t for each server and round. The workers take jobs in the given mode, and there are factor
	// times as many of them as the rate keeps busy (L in Little's law).
	trial := func(t *table, perSecond, factor float64, mode string) error {
		how := c.takeOptions
		how.mode = mode
		return e.withServers(ctx, all, func(servers []*server) error {
			return inRounds(e.rounds, servers, func(_ int, s *server) error {
				return s.claim(ctx, e, t, how, perSecond, factor, c.jobDuration)
			})
		})
	}
	columns := []string{"server", "jobs a second", "L = λW", "workers", "mode", "through a second", "p50", "p99", "max", "gets a second", "server's cores", "kept up"}

	needed := e.table(fmt.Sprintf("jobs of %s: workers needed; latency until a job starts", duration(c.jobDuration)), columns...)
	for _, perSecond := range c.rates {
		for _, factor := range c.headroomFactors {
			if err := trial(needed, perSecond, factor, "wait"); err != nil {
				return err
			}
		}
	}

	// Stay at the first rate, and see what surplus workers cost the server in each mode.
	costs := e.table(fmt.Sprintf("jobs of %s: what taking them costs as workers grow", duration(c.jobDuration)), columns...)
	for _, factor := range c.surplusFactors {
		for _, mode := range c.modes {
			if err := trial(costs, c.rates[0], factor, mode); err != nil {
				return err
			}
		}
	}
	return nil
}

// claim measures one server and adds a row to t. The number of workers is factor times the minimum that Little's law
// gives: for example, 450 jobs per second of 300 ms each keep 135 workers busy.
func (s *server) claim(ctx context.Context, e *env, t *table, how takeOptions, perSecond, factor float64, job time.Duration) error {
	busy := perSecond * job.Seconds()
	workers := roundUpWorkers(busy * factor)
	const producers = 4
	l, err := s.open(ctx, producers+workers, loadOptions{layout: oneQueue, queue: "jobs", msg: newMessage(200), senders: producers})
	if err != nil {
		return err
	}
	defer l.close()

	// Enqueue at the fixed rate. The warm-up is one job longer, because no job can finish before then.
	loop := l.newOpenLoop(e, how, perSecond)
	loop.warmUpTime += job
	loop.doJob = func(int) error { time.Sleep(job); return nil }
	loop.drainTimeout = time.Second + 2*job
	if err := loop.run(ctx); err != nil {
		return err
	}

	recordUnstartedJobs(loop)
	through := rate(float64(loop.completed.Load()) / loop.window.Seconds())
	getRate := rate(float64(loop.getsInWindow.Load()) / loop.window.Seconds())
	keptUp := keptUpVerdict(float64(through), perSecond, loop.startLatency)
	t.row(s.name, rate(perSecond), ratio(busy), count(workers), how.mode, through, duration(loop.startLatency.percentile(50)), duration(loop.startLatency.percentile(99)),
		duration(loop.startLatency.percentile(100)), getRate, loop.cpu, keptUp)
	return nil
}

// roundUpWorkers rounds up to a whole number of workers, and at least one.
func roundUpWorkers(workers float64) int {
	const roundingError = 1e-9
	return max(int(math.Ceil(workers-roundingError)), 1)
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

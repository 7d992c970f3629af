package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"runtime"
	"slices"
	"sync"
	"time"

	"golang.org/x/crypto/bcrypt"
)

var jobs = scenario{
	name:    "jobs",
	title:   "jobs that wait on IO, burn CPU or both, by processes and threads: the highest rate that starts within a second",
	servers: "qserver/enqueue",
	seconds: 60,
	rounds:  1,
	about: `Finds the fewest workers that keep up with each rate. A job of -kinds io asks a local HTTP server, cpu
computes bcrypt, mixed does both. As in an interpreter with a global lock, one of a process's -threads computes at a time,
and all -processes have -cores cores. A step of -seconds passes while p99 from a job's intended time to its start is at
most a second in every -frame. The rate goes up by -ramp from step to step, the fewest workers first.`,
	prepare: func(fs *flag.FlagSet) func(context.Context, *env) error {
		j := &jobsRun{}
		var processes, threads, cores []int
		var kinds []string
		parsedVar(fs, &kinds, "kinds", "io,cpu,mixed", "what jobs do", listOf(oneOf("io", "cpu", "mixed")))
		parsedVar(fs, &processes, "processes", "1,2,4", "numbers of worker processes", listOf(positive))
		parsedVar(fs, &threads, "threads", "3,8,15", "threads of each", listOf(positive))
		parsedVar(fs, &cores, "cores", fmt.Sprint(runtime.NumCPU()),
			"numbers of cores that the workers may use", listOf(positive))

		delay := fs.Duration("delay", 50*time.Millisecond, "how long the HTTP server takes")
		positiveVar(fs, &j.cost, "cost", 7, "bcrypt's cost from 4 to 31; each increment doubles the time")
		fs.DurationVar(&j.wait, "wait", 500*time.Millisecond, "how long a worker's get waits")
		positiveVar(fs, &j.ramp, "ramp", 100, "jobs a second of the first step, and the increase with each further step")
		positiveVar(fs, &j.maxRate, "most", 2000, "jobs a second where the ramp ends")
		fs.DurationVar(&j.frameLength, "frame", 10*time.Second, "length of a frame")

		return func(ctx context.Context, e *env) error {
			if j.frameLength <= 0 || j.frameLength > e.window {
				return errors.New("-frame must be above 0, and not above -seconds")
			}

			// Try the smallest workforces first.
			for _, processCount := range processes {
				for _, threadCount := range threads {
					j.workforces = append(j.workforces, workforce{processes: processCount, threads: threadCount})
				}
			}
			slices.SortFunc(j.workforces, func(a, b workforce) int {
				return cmp.Or(a.workers()-b.workers(), a.processes-b.processes)
			})

			site := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				time.Sleep(*delay)
				io.WriteString(w, "done\n")
			}))
			defer site.Close()

			j.url = site.URL
			return j.run(ctx, e, kinds, cores)
		}
	},
}

type jobsRun struct {
	workforces          []workforce // by number of workers
	url                 string
	wait, frameLength   time.Duration
	cost, ramp, maxRate int
	steps               *table
}

// A workforce is a number of processes and of threads in each.
type workforce struct{ processes, threads int }

func (w workforce) workers() int   { return w.processes * w.threads }
func (w workforce) String() string { return fmt.Sprintf("%d/%d", w.processes, w.threads) }

// run finds how many workers each rate of jobs needs, for each server, kind of job and number of cores. It raises the
// rate in steps, and reports the fewest processes and threads that keep up with each, and the highest rate reached.
func (j *jobsRun) run(ctx context.Context, e *env, kinds []string, cores []int) error {
	targets, err := e.targets(isQueue)
	if err != nil {
		return err
	}

	// rampUp adds a row to the first table for each rate that passes, and to j.steps for each attempt.
	fewestWorkersTable := e.table("fewest workers that pass, processes/threads",
		"server", "kind", "cores", "jobs a second", "workers")
	highestRateTable := e.table("highest rate passed", "server", "kind", "cores", "jobs a second")
	j.steps = e.table("steps: latency until a job starts, and of the job",
		"server", "kind", "cores", "jobs a second", "processes/threads",
		"L = λW", // the expected number of busy workers, by Little's law
		"start p50", "start p99", "job p50", "job p99",
		"worst frame's p99", // the start latency in the worst interval of the measurement
		"passed")

	for _, t := range targets {
		for _, kind := range kinds {
			ioTime, cpuTime, err := j.timeJob(ctx, kind)
			if err != nil {
				return err
			}

			for _, coreCount := range cores {
				step := jobsStep{jobsRun: j, kind: kind, cores: coreCount, jobTime: ioTime + cpuTime, cpuTime: cpuTime}
				passedRate, err := step.rampUp(ctx, e, t, fewestWorkersTable)
				if err != nil {
					return err
				}
				highestRateTable.row(t.name, kind, count(coreCount), rate(passedRate))
			}
		}
	}
	return nil
}

// timeJob times both parts of a job without contention, so that steps with too few workers or cores can be skipped.
func (j *jobsRun) timeJob(ctx context.Context, kind string) (ioTime, cpuTime time.Duration, err error) {
	const attempts = 3
	ioTime, ioErr := fastestOf(attempts, func() error { return j.doIO(ctx, kind) })
	cpuTime, cpuErr := fastestOf(attempts, func() error { return j.compute(kind) })
	if err := errors.Join(ioErr, cpuErr); err != nil {
		return 0, 0, fmt.Errorf("a job of kind %s: %w", kind, err)
	}
	return ioTime, cpuTime, nil
}

// rampUp raises the rate of jobs in steps of j.ramp, until it exceeds j.maxRate or no workforce (a number of processes
// and threads) keeps up. For each rate, it adds the smallest workforce that keeps up to the table fewest. It returns
// the highest such rate, or 0 if there is none.
func (j *jobsStep) rampUp(ctx context.Context, e *env, t target, fewest *table) (highest int, err error) {
	// The smallest workforce comes first. One that fails is not tried again at a higher rate.
	candidates := j.workforces
	j.perSecond = j.ramp
	for j.perSecond <= j.maxRate && len(candidates) > 0 {
		j.workforce = candidates[0]
		passed, err := j.runIfFeasible(ctx, e, t)
		if err != nil {
			return 0, fmt.Errorf("%v, %s, %d a second by %v: %w", t, j.kind, j.perSecond, j.workforce, err)
		}
		if !passed {
			candidates = candidates[1:]
			continue
		}

		fewest.row(t.name, j.kind, count(j.cores), rate(j.perSecond), j.workforce)
		highest = j.perSecond
		j.perSecond += j.ramp
	}
	return highest, nil
}

// runIfFeasible runs the step on a new server, unless Little's law shows that it has too few workers or cores to pass.
func (j *jobsStep) runIfFeasible(ctx context.Context, e *env, t target) (passed bool, err error) {
	neededCores := float64(j.perSecond) * j.cpuTime.Seconds()
	usableCores := min(j.cores, j.workforce.processes) // Only one thread of a process computes at a time.

	enoughWorkers := j.meanBusyWorkers() <= float64(j.workforce.workers())
	enoughCores := neededCores <= float64(usableCores)
	if !enoughWorkers || !enoughCores {
		return false, nil
	}

	err = e.withServers(ctx, []target{t}, func(servers []*server) (err error) {
		passed, err = j.run(ctx, e, servers[0])
		return err
	})
	return passed, err
}

// doIO simulates a job's I/O with a request to the slow local HTTP server. Jobs of kind "cpu" skip it.
func (j *jobsRun) doIO(ctx context.Context, kind string) error {
	if kind == "cpu" {
		return nil
	}
	return httpDo(ctx, http.MethodGet, j.url, "", io.Discard)
}

// compute simulates a job's CPU work by hashing a password. Jobs of kind "io" skip it.
func (j *jobsRun) compute(kind string) error {
	if kind == "io" {
		return nil
	}

	_, err := bcrypt.GenerateFromPassword([]byte("correct horse battery staple"), j.cost)
	return err
}

// jobsStep is one rate with one workforce.
type jobsStep struct {
	*jobsRun
	kind             string
	cores, perSecond int
	workforce        workforce
	jobTime          time.Duration // duration of one job without contention
	cpuTime          time.Duration // the part of it that computes
}

// meanBusyWorkers returns the mean number of busy workers according to Little's law.
func (j *jobsStep) meanBusyWorkers() float64 { return float64(j.perSecond) * j.jobTime.Seconds() }

// startLimit is the highest p99 start latency with which a step passes.
const startLimit = time.Second

// run sends j.perSecond jobs per second through srv to the workers of j.workforce, and adds a row to j.steps. The
// measurement is divided into intervals, called frames. It has passed if, in every frame, 99% of the jobs started
// within startLimit.
func (j *jobsStep) run(ctx context.Context, e *env, srv *server) (passed bool, err error) {
	const producers = 4
	options := loadOptions{layout: oneQueue, queue: "jobs", msg: newMessage(200), senders: producers}
	workload, err := srv.openLoad(ctx, producers+j.workforce.workers(), options)
	if err != nil {
		return false, err
	}
	defer workload.close()

	loop := j.newLoop(ctx, e, workload)
	worstP99, err := loop.runCheckingFrames(ctx)

	passed = worstP99 <= startLimit
	j.addRow(srv, loop, worstP99, passed)
	return passed, err
}

// newLoop returns a load generator that sends j.perSecond jobs per second over the connections of workload.
func (j *jobsStep) newLoop(ctx context.Context, e *env, workload *load) *openLoop {
	loop := workload.newOpenLoop(e, takeOptions{mode: "wait", wait: j.wait}, float64(j.perSecond))

	// Allow for slow jobs: the workers need time to get busy before the measurement, and to finish after it.
	loop.warmUpTime += 2 * j.jobTime
	loop.drainTimeout = startLimit + 4*j.jobTime

	// Divide the measurement period (the window) into equal intervals (frames), each with its own histogram.
	loop.frameLength = j.frameLength
	for range loop.window / loop.frameLength {
		loop.latencyByFrame = append(loop.latencyByFrame, newLatencies())
	}

	loop.doJob = j.newHandler(ctx)
	return loop
}

// runCheckingFrames generates the load, and meanwhile checks how late jobs start in each frame, a fixed interval of the
// measurement. The first frame over the limit stops the producers. It returns the highest p99, even with an error.
func (o *openLoop) runCheckingFrames(ctx context.Context) (worstP99 time.Duration, err error) {
	var checker sync.WaitGroup
	checkCtx, cancel := context.WithCancel(ctx)
	defer cancel()

	checker.Go(func() { worstP99 = o.checkFrames(checkCtx) })

	if err = o.run(ctx); err != nil {
		cancel()
	}

	checker.Wait()
	return worstP99, err
}

// addRow adds the step's outcome to j.steps. worstP99 is the highest p99 of its frames.
func (j *jobsStep) addRow(srv *server, loop *openLoop, worstP99 time.Duration, passed bool) {
	verdict := "no"
	if passed {
		verdict = "yes"
	}

	startP50 := duration(loop.startLatency.percentile(50))
	startP99 := duration(loop.startLatency.percentile(99))
	jobP50 := duration(loop.jobDuration.percentile(50))
	jobP99 := duration(loop.jobDuration.percentile(99))

	j.steps.row(srv.name, j.kind, count(j.cores), rate(j.perSecond), j.workforce, ratio(j.meanBusyWorkers()),
		startP50, startP99, jobP50, jobP99, duration(worstP99), verdict)
}

// newHandler returns the function that runs a job. To compute, a worker needs its process's interpreter lock and a core.
func (j *jobsStep) newHandler(ctx context.Context) func(worker int) error {
	interpreters := make([]sync.Mutex, j.workforce.processes)
	cores := make(chan struct{}, j.cores) // a semaphore

	return func(worker int) error {
		if err := j.doIO(ctx, j.kind); err != nil {
			return err
		}

		interpreter := &interpreters[worker%len(interpreters)]
		interpreter.Lock()
		defer interpreter.Unlock()

		cores <- struct{}{}
		defer func() { <-cores }()

		return j.compute(j.kind)
	}
}

// checkFrames checks the p99 start latency of each frame, a fixed interval of the measurement, while the load runs. It
// stops the producers at the first that exceeds startLimit. It returns the highest p99, or maxLatency if ctx ends.
func (o *openLoop) checkFrames(ctx context.Context) (worstP99 time.Duration) {
	const margin = 100 * time.Millisecond
	warmUpJobs := o.messagesIn(o.warmUpTime)
	jobsPerFrame := o.messagesIn(o.frameLength)

	for i, histogram := range o.latencyByFrame {
		// Wait until all jobs of the frame should have started.
		firstJobOfNextFrame := warmUpJobs + int64(i+1)*jobsPerFrame
		frameEnd := o.due(firstJobOfNextFrame)
		if err := sleep(ctx, time.Until(frameEnd)+startLimit+margin); err != nil {
			return maxLatency
		}

		notStarted := jobsPerFrame - histogram.count()
		for range notStarted {
			histogram.add(maxLatency)
		}

		worstP99 = max(worstP99, histogram.percentile(99))
		if worstP99 > startLimit {
			o.stopProducers.Store(true)
			break
		}
	}
	return worstP99
}

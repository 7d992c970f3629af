package main

import (
	"context"
	"flag"
	"fmt"
	"slices"
	"time"
)

var workersScenario = scenario{
	name:    "workers",
	title:   "the Node.js and Go workers beside BullMQ and asynq, a millisecond from their servers",
	servers: "qserver/enqueue,redis/everysec",
	seconds: 2,
	rounds:  5,
	about: `In each round, a new worker process drains a backlog of jobs that do nothing, through a proxy that adds -latency. It uses
qserver's package on qserver, and BullMQ or asynq on Redis and Valkey. npm and go download those two.`,
	prepare: func(fs *flag.FlagSet) func(context.Context, *env) error {
		w := &workersRun{}
		parsedVar(fs, &w.languages, "languages", "node,go", "packages to measure", listOf(oneOf("node", "go")))
		parsedVar(fs, &w.concurrencies, "concurrency", "1,10,100",
			"numbers of jobs that a worker runs at once", listOf(positive))
		parsedVar(fs, &w.latencies, "latency", "1ms",
			"`times` added to each round trip, with a table for each; 0 uses no proxy", listOf(time.ParseDuration))
		fs.StringVar(&w.beforeCheckout, "before-packages", "",
			"`directory` of another checkout, whose packages are measured beside these")
		return w.run
	},
}

type workersRun struct {
	languages      []string
	concurrencies  []int
	latencies      []time.Duration
	beforeCheckout string
}

// A contender is a library on a server.
type contender struct {
	name   string
	driver *driver
	server *server
	link   *slowLink // nil without added latency
}

func (c contender) String() string { return c.name }

// workerAddr returns the address to which the contender's worker connects.
func (c contender) workerAddr() string {
	if c.link == nil {
		return c.server.addr
	}
	return c.link.addr
}

// A workerRound is the outcome of draining one backlog.
type workerRound struct {
	library string
	rate    rate
	cpu     microseconds // of the worker, per job
}

// run starts the servers, and compares the worker libraries of each language on them.
func (w *workersRun) run(ctx context.Context, e *env) error {
	targets, err := e.targets(func(t target) bool { return t.protocol == "queue" || t.isRedis() })
	if err != nil {
		return err
	}

	return e.withServers(ctx, targets, func(servers []*server) error {
		for _, language := range w.languages {
			contenders, err := w.contenders(ctx, e, language, servers)
			if err != nil {
				return fmt.Errorf("%s: %w", language, err)
			}

			for _, latency := range w.latencies {
				if err := w.compare(ctx, e, language, latency, contenders); err != nil {
					return fmt.Errorf("%s, %v of latency: %w", language, latency, err)
				}
			}
		}
		return nil
	})
}

// compare measures the worker libraries of one language, "go" or "node", at each concurrency, and adds a table of their
// rates and CPU times.
func (w *workersRun) compare(
	ctx context.Context, e *env, language string, latency time.Duration, direct []contender,
) error {
	// Canceling ctx stops the proxies that add the latency.
	ctx, closeLinks := context.WithCancel(ctx)
	defer closeLinks()

	contenders, err := withLatency(ctx, direct, latency)
	if err != nil {
		return err
	}

	title := fmt.Sprintf("%s workers, %v of latency, %d rounds", language, latency, e.rounds)
	results := e.table(title,
		"concurrency", "worker", "server", "jobs per second", "worker CPU time per job, µs", "first row's rate to this")

	for _, concurrency := range w.concurrencies {
		if err := measureWorkers(ctx, e, results, contenders, concurrency); err != nil {
			return fmt.Errorf("concurrency %d: %w", concurrency, err)
		}
	}

	for _, entrant := range contenders {
		if entrant.link == nil {
			continue
		}
		medianDelay := duration(entrant.link.delays.percentile(50))
		e.note("%s, %s: the proxy's median delay was %v", language, entrant, medianDelay)
	}
	return nil
}

// contenders returns the combinations of worker program and server to measure for one language. Each server gets the
// program that is built from this checkout. With -before-packages, each qserver also gets that of the other checkout.
func (w *workersRun) contenders(
	ctx context.Context, e *env, language string, servers []*server,
) (all []contender, err error) {
	current, err := buildDriver(ctx, e, language, ".")
	if err != nil {
		return nil, err
	}

	var before *driver
	if w.beforeCheckout != "" {
		if before, err = buildDriver(ctx, e, language, w.beforeCheckout); err != nil {
			return nil, err
		}
	}

	for _, srv := range servers {
		all = append(all, contender{name: srv.name, driver: current, server: srv})
		if before != nil && !srv.isRedis() {
			all = append(all, contender{name: srv.name + ", package before", driver: before, server: srv})
		}
	}
	return all, nil
}

// withLatency returns the contenders, each with its own proxy that adds latency until ctx ends.
func withLatency(ctx context.Context, direct []contender, latency time.Duration) (all []contender, err error) {
	if latency == 0 {
		return direct, nil
	}

	all = slices.Clone(direct)
	for i, entrant := range all {
		if all[i].link, err = startSlowLink(ctx, entrant.server.addr, latency); err != nil {
			return nil, err
		}
	}
	return all, nil
}

// measureWorkers measures how fast each worker library drains a backlog at the given concurrency, and adds a row for
// each to t.
func measureWorkers(ctx context.Context, e *env, t *table, contenders []contender, concurrency int) error {
	results := make([]workerResults, len(contenders))

	// A short calibration round estimates each library's rate, which determines the size of its first backlog.
	err := inRounds(1, contenders, func(i int, entrant contender) error {
		return results[i].calibrate(ctx, entrant, concurrency)
	})
	if err != nil {
		return err
	}

	err = inRounds(e.rounds, contenders, func(i int, entrant contender) error {
		return results[i].addRound(ctx, e, entrant, concurrency)
	})
	if err != nil {
		return err
	}

	for i, result := range results {
		var speedupOfFirst any // the first library's rate divided by this one's; empty in the first row
		if i > 0 {
			speedupOfFirst = ratios(results[0].rates, result.rates)
		}

		t.row(count(concurrency), result.last.library, contenders[i].name,
			spreadOf(result.rates), spreadOf(result.cpu), speedupOfFirst)
	}
	return nil
}

// workerResults are the rounds of one contender at one concurrency.
type workerResults struct {
	last  workerRound // sizes the next backlog, because the libraries' rates differ widely
	rates []rate
	cpu   []microseconds
}

// calibrate runs a small round that is not reported, and saves it in r.last. Its rate sizes the first real backlog.
func (r *workerResults) calibrate(ctx context.Context, entrant contender, concurrency int) (err error) {
	untimed := 2 * concurrency
	timed := 100 + 10*concurrency

	r.last, err = entrant.drain(ctx, concurrency, untimed, timed)
	return err
}

// addRound measures a backlog that lasts for e.warmUpTime and e.window at the previous round's rate.
func (r *workerResults) addRound(ctx context.Context, e *env, entrant contender, concurrency int) (err error) {
	jobsIn := func(period time.Duration) int {
		expectedJobs := int(float64(r.last.rate) * period.Seconds())
		return max(2*concurrency, expectedJobs)
	}

	r.last, err = entrant.drain(ctx, concurrency, jobsIn(e.warmUpTime), jobsIn(e.window))
	if err != nil {
		return err
	}

	r.rates = append(r.rates, r.last.rate)
	r.cpu = append(r.cpu, r.last.cpu)
	return nil
}

// drain enqueues untimed+timed jobs of 200 bytes, and has a new worker process run them. The untimed jobs are its
// warm-up. It returns the worker's rate and its CPU time per job for the others.
func (c contender) drain(ctx context.Context, concurrency, untimed, timed int) (workerRound, error) {
	bodies := make([]string, untimed+timed)
	for i := range bodies {
		bodies[i] = fmt.Sprintf("%0200d", i)
	}

	// On Redis, the driver program uses the rival library, BullMQ or asynq. It enqueues directly at the server, but
	// runs the jobs through the proxy that adds latency.
	rival := c.server.isRedis()
	fillTask := driverTask{Rival: rival, Address: c.server.addr, Fill: bodies}
	if _, err := c.driver.run(ctx, fillTask); err != nil {
		return workerRound{}, err
	}

	workTask := driverTask{
		Rival:       rival,
		Address:     c.workerAddr(),
		Jobs:        len(bodies),
		Untimed:     untimed,
		Concurrency: concurrency,
	}
	result, err := c.driver.run(ctx, workTask)
	if err != nil {
		return workerRound{}, err
	}
	if err := result.verify(bodies); err != nil {
		return workerRound{}, err
	}

	seconds := result.End.Seconds - result.Start.Seconds
	cpuMicros := result.End.CPUMicros - result.Start.CPUMicros
	return workerRound{
		library: result.Library,
		rate:    rate(float64(timed) / seconds),
		cpu:     microseconds(cpuMicros / float64(timed)),
	}, nil
}

package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"slices"
	"strings"
	"time"
)

var shapes = scenario{
	name:    "shapes",
	title:   "CPU time, memory and stalls by the order in which messages arrive and leave",
	servers: "qserver/enqueue,redis/always",
	seconds: 1,
	rounds:  1,
	about: `For each shape and size, fills a new server, restarts it after kill -9 and drains it, on 4 connections that pipeline 100
commands. Delayed messages that do not come due, and dead letters, are kicked during the drain. During the fill and the drain, a
bystander sends 200 jobs a second through another queue, each timed from when it was due until a worker has it. The shapes:` + describeShapes(),
	prepare: func(fs *flag.FlagSet) func(context.Context, *env) error {
		var names, selected []string
		for _, s := range allShapes {
			names = append(names, s.name)
		}

		var sizes []int
		var bytes, maxBytes int
		parsedVar(fs, &selected, "shapes", strings.Join(names, ","), "shapes to measure", listOf(oneOf(names...)))
		parsedVar(fs, &sizes, "n", "1000000", "numbers of messages, comma separated", listOf(positive))
		parsedVar(fs, &bytes, "size", "100", "bytes of a body", parseBodySize)
		fs.IntVar(&maxBytes, "max-size", 0, "if above -size, bodies have random sizes up to this many bytes")
		settle := fs.Duration("settle", 0, "time to wait after the drain, so that the bytes written include the last checkpoint")

		return func(ctx context.Context, e *env) error {
			targets, err := e.targets(func(t target) bool {
				nonBlockingQserver := t.isQserver && !t.blocksByDefault
				return isSingleManaged(t) && (nonBlockingQserver || t.protocol == "redis")
			})
			if err != nil {
				return err
			}

			var cases []*shapeCase
			for _, n := range sizes {
				for _, s := range allShapes {
					if !slices.Contains(selected, s.name) {
						continue
					}
					for _, t := range targets {
						if t.isQserver || s.redis != "" {
							cases = append(cases, &shapeCase{
								target:    t,
								shape:     s,
								n:         int64(n),
								settle:    *settle,
								bystander: newLatencies(),
							})
						}
					}
				}
			}
			if len(cases) == 0 {
				return errors.New("nothing to measure: no server supports these shapes and sizes")
			}

			// Report what was measured even if a round fails.
			err = inRounds(e.rounds, cases, func(_ int, c *shapeCase) error {
				return c.measure(ctx, e, mixedMessage(bytes, maxBytes))
			})
			measured := slices.DeleteFunc(cases, func(c *shapeCase) bool { return len(c.drain) == 0 })
			reportShapes(e, measured)
			return err
		}
	},
}

// A shapeCase holds the results of one server with one shape and size.
type shapeCase struct {
	target target
	shape  shape
	n      int64
	settle time.Duration

	fill, drain     []ratio // µs of CPU time per message, by round
	restart         []ratio // seconds of CPU time
	peak            size
	elapsed         time.Duration // in the fills and drains of all rounds
	stall           time.Duration
	slowestGetBatch time.Duration
	bystander       *latencies  // of all rounds
	p99             []ratio     // ms, of the bystander, by round
	writes          shapeWrites // of the last round
}

func (c *shapeCase) String() string {
	return fmt.Sprintf("%v, %s, %v messages", c.target, c.shape.name, count(c.n))
}

// measure runs one round on a new server: it fills it with c.n messages, restarts it after kill -9 and drains it.
// c.shape is the order in which the messages arrive and leave, such as FIFO or by priority. The CPU times and pauses
// are added to the results in c, which keeps only the latest round's disk writes.
func (c *shapeCase) measure(ctx context.Context, e *env, msg *message) error {
	srv, err := c.startServer(ctx, e)
	if err != nil {
		return err
	}
	defer func() {
		srv.proc.kill() // a clean shutdown would only take time
		srv.stop()
	}()

	backlog, err := openBacklog(ctx, srv, shapeConnections, c.shape, c.n, msg)
	if err != nil {
		return err
	}
	defer backlog.close()

	// The bystander is a light load on another queue. Its latencies show how much the backlog delays unrelated jobs.
	bystander, err := openBystander(ctx, srv, newLatencies())
	if err != nil {
		return err
	}
	defer bystander.close()

	round := &shapeRound{shapeCase: c, backlog: backlog, bystander: bystander}
	if err := round.fill(ctx, e); err != nil {
		return err
	}
	if err := round.restart(ctx, e); err != nil {
		return err
	}
	if err := round.drain(ctx, e); err != nil {
		return err
	}

	c.record(round)
	return nil
}

// A shapeRound is one fill, restart and drain of a server. Each step stores its CPU time and I/O counters here.
type shapeRound struct {
	shapeCase *shapeCase
	backlog   *backlogLoad
	bystander bystander // sends jobs through another queue, to show how long unrelated jobs wait

	fillCPU, drainCPU ratio // µs per message
	restartCPU        time.Duration
	writes            shapeWrites
}

// fill enqueues the backlog, and records the server's CPU time per message and its I/O counters afterwards.
func (r *shapeRound) fill(ctx context.Context, e *env) (err error) {
	backlog := r.backlog
	if r.fillCPU, err = r.measurePhaseCPU(ctx, e, "fill", backlog.fill); err != nil {
		return err
	}

	r.writes.payloadBytes = backlog.msg.payloadBytes(backlog.backlogSize)
	r.writes.afterFill, err = backlog.proc.fileIO()
	return err
}

// restart kills the server, starts it again and reconnects.
func (r *shapeRound) restart(ctx context.Context, e *env) (err error) {
	srv := r.backlog.server
	if err := crashAndRestart(ctx, e, srv); err != nil {
		return err
	}

	// The new process's counters start at zero, so they show what the recovery has cost.
	if r.writes.afterRestart, err = srv.proc.fileIO(); err != nil {
		return err
	}
	if r.restartCPU, err = srv.proc.cpu(); err != nil {
		return err
	}

	if err := r.backlog.reconnect(ctx); err != nil {
		return err
	}
	return r.bystander.reconnect(ctx)
}

// drain consumes the backlog, and checks that no message is lost or left. It records the server's CPU time per message
// and its I/O counters afterwards.
func (r *shapeRound) drain(ctx context.Context, e *env) (err error) {
	backlog := r.backlog
	if r.drainCPU, err = r.measurePhaseCPU(ctx, e, "drain", backlog.drain); err != nil {
		return err
	}
	if err := errors.Join(backlog.checkAllReceived(), backlog.checkCount(ctx, 0)); err != nil {
		return err
	}

	// Wait, so that the bytes written can include the last checkpoint.
	time.Sleep(r.shapeCase.settle)
	r.writes.afterDrain, err = backlog.proc.fileIO()
	return err
}

// measurePhaseCPU runs do while the bystander sends jobs, and returns the server's CPU time per message in µs.
func (r *shapeRound) measurePhaseCPU(ctx context.Context, e *env, name string, do func() error) (cpu ratio, err error) {
	err = r.bystander.during(ctx, e, func() (err error) {
		cpu, err = r.shapeCase.phase(e, name, r.backlog, do)
		return err
	})
	return cpu, err
}

// startServer starts the case's server. For Redis, it notes how the setup differs.
func (c *shapeCase) startServer(ctx context.Context, e *env) (*server, error) {
	t := c.target
	if !t.isQserver {
		t.flags = []string{"--auto-aof-rewrite-percentage", "0"}
		e.note("Redis's log rewriting is off, because it takes a second process. " +
			"That spares Redis memory and pauses, but slows its restart")
		if c.shape.redis == redisSortedSet {
			e.note("Sorted sets use ZADD and ZPOPMIN of 100, without acks")
		}
	}

	return t.start(ctx, e)
}

// record adds a finished round to the results.
func (c *shapeCase) record(round *shapeRound) {
	c.writes = round.writes
	c.fill = append(c.fill, round.fillCPU)
	c.drain = append(c.drain, round.drainCPU)
	c.restart = append(c.restart, ratio(round.restartCPU.Seconds()))
	c.recordPauses(round.backlog, round.bystander.waits)
}

// recordPauses adds a round's slowest round trips and its bystander's waits to the results.
func (c *shapeCase) recordPauses(backlog *backlogLoad, waits *latencies) {
	c.bystander.merge(waits)
	p99Millis := waits.percentile(99).Seconds() * 1000
	c.p99 = append(c.p99, ratio(p99Millis))

	for _, worker := range backlog.workers {
		c.stall = max(c.stall, worker.stall)
		c.slowestGetBatch = max(c.slowestGetBatch, worker.slowestGetBatch)
	}
}

// phase runs do while it samples memory and prints progress. It returns the server's CPU time per message in µs.
func (c *shapeCase) phase(e *env, name string, backlog *backlogLoad, do func() error) (ratio, error) {
	cpuBefore, err := backlog.proc.cpu()
	if err != nil {
		return 0, err
	}

	began := time.Now()
	if err := c.runSampled(e, name, backlog, do); err != nil {
		return 0, fmt.Errorf("%s: %w", name, err)
	}
	c.peak = max(c.peak, backlog.proc.sampleAnon())

	cpuAfter, err := backlog.proc.cpu()
	if err != nil {
		return 0, err
	}

	elapsed := time.Since(began)
	c.elapsed += elapsed
	cpuUsed := cpuAfter - cpuBefore
	fmt.Fprintf(e.stderr, "shapes: %v: %s took %v, CPU %v, peak %v\n",
		c, name, duration(elapsed), duration(cpuUsed), backlog.proc.peakAnon)
	return ratio(cpuUsed.Microseconds()) / ratio(c.n), nil
}

// runSampled samples the server's memory and prints the progress of the phase name until do returns.
func (c *shapeCase) runSampled(e *env, name string, backlog *backlogLoad, do func() error) error {
	done := make(chan error)
	go func() { done <- do() }()

	sample := time.Tick(10 * time.Millisecond)
	progress := time.Tick(10 * time.Second)
	for {
		select {
		case <-sample:
			backlog.proc.sampleAnon()
		case <-progress:
			fmt.Fprintf(e.stderr, "shapes: %v: %s at %v\n", c, name, count(backlog.progress.Load()))
		case err := <-done:
			return err
		}
	}
}

// crashAndRestart kills qserver or Redis, and waits until it has recovered its data.
func crashAndRestart(ctx context.Context, e *env, srv *server) error {
	if srv.isQserver {
		return srv.restart(ctx, e, withSIGKILL)
	}

	hasRecovered := func() bool {
		conn, err := srv.dial(ctx)
		if err != nil {
			return false
		}
		defer conn.Close()

		_, _, err = conn.Get([]byte("absent"), noWait) // fails while Redis is loading
		return err == nil
	}

	srv.proc.kill()
	return srv.exec(ctx, e, srv.proc.cmd.Path, srv.proc.cmd.Args[1:], hasRecovered)
}

// cpu returns the CPU time of the fill and the drain together, by round.
func (c *shapeCase) cpu() []ratio {
	sum := slices.Clone(c.fill)
	for i := range sum {
		sum[i] += c.drain[i]
	}
	return sum
}

// shapeColumns identify the rows of every table of shapes.
var shapeColumns = []string{"shape", "messages", "server"}

// reportShapes adds the tables of the shapes scenario, except for empty ones. Each case holds the results of one server
// with one size and one shape, which is an order in which messages arrive and leave.
func reportShapes(e *env, cases []*shapeCase) {
	reportShapeCosts(e, cases)
	reportShapePauses(e, cases)
	reportShapeRatios(e, cases)
	reportWrites(e, cases)
	reportBystanders(e, cases)
	e.Tables = slices.DeleteFunc(e.Tables, func(t *table) bool { return len(t.Rows) == 0 })
}

// newShapeTable adds a table whose first columns identify a case.
func (e *env) newShapeTable(name string, columns ...string) *table {
	return e.table(name, slices.Concat(shapeColumns, columns)...)
}

// reportShapeCosts adds the table of each case's CPU time and memory.
func reportShapeCosts(e *env, cases []*shapeCase) {
	costs := e.newShapeTable("Server CPU time and peak anonymous memory",
		"fill, µs each", "drain, µs each", "restart, s", "memory")
	for _, result := range cases {
		result.addRow(costs, spreadOf(result.fill), spreadOf(result.drain), spreadOf(result.restart), result.peak)
	}
}

// reportShapePauses adds the table of each case's slowest round trip and slowest pipelined batch of gets. It also shows
// the waits of bystanders, which are unrelated jobs that pass through another queue meanwhile.
func reportShapePauses(e *env, cases []*shapeCase) {
	pauses := e.newShapeTable("Pauses",
		"slowest round trip", "of 100 gets", "bystander p99.9", "bystander max", "bystander jobs")
	for _, result := range cases {
		result.addPauseRow(pauses)
	}
}

// fifoShape is the name of the shape that is a plain FIFO queue.
const fifoShape = "ready"

// These notes give the highest acceptable ratios. groups100k is the shape with 100,000 message groups.
const (
	shapeTargetsNote = "4 for the slowest round trip, 2 for the bystander, " +
		"and in CPU time 4 for groups100k and 3 for delays and restarts"
	sizeTargetsNote = "1.5 in CPU time"
)

// reportShapeRatios adds two tables, which compare each case with a plain FIFO queue and with the first size measured.
func reportShapeRatios(e *env, cases []*shapeCase) {
	columns := []string{"slowest round trip", "bystander p99.9", "CPU, fill + drain", "fill", "drain", "restart"}
	byShape := e.newShapeTable("Relative to "+fifoShape, columns...)
	bySize := e.newShapeTable("Relative to the first size", columns...)

	for _, result := range cases {
		sameSizeFIFO := result.baselines(cases, fifoShape, result.n)
		result.addRatioRows(e, byShape, sameSizeFIFO, shapeTargetsNote)

		sameShapeFirstSize := result.baselines(cases, result.shape.name, cases[0].n)
		result.addRatioRows(e, bySize, sameShapeFirstSize, sizeTargetsNote)
	}
}

// addPauseRow adds the slowest round trips and the bystander's waits to t.
func (c *shapeCase) addPauseRow(t *table) {
	var slowestGets any // a sorted set has none
	if c.slowestGetBatch > 0 {
		slowestGets = duration(c.slowestGetBatch)
	}

	waitP999 := duration(c.bystander.percentile(99.9))
	longestWait := duration(c.bystander.percentile(100))
	bystanderJobs := count(c.bystander.count())
	c.addRow(t, duration(c.stall), slowestGets, waitP999, longestWait, bystanderJobs)
}

// baselines returns the other cases of the same server that have the given shape and size.
func (c *shapeCase) baselines(cases []*shapeCase, shape string, messageCount int64) (found []*shapeCase) {
	for _, base := range cases {
		if base == c {
			continue
		}

		sameServer := base.target.name == c.target.name
		wantedBacklog := base.shape.name == shape && base.n == messageCount
		if sameServer && wantedBacklog {
			found = append(found, base)
		}
	}
	return found
}

// addRatioRows adds the ratios of c to each of baselines to t, with a note on the target ratios.
func (c *shapeCase) addRatioRows(e *env, t *table, baselines []*shapeCase, targets string) {
	for _, base := range baselines {
		stallRatio := ratio(c.stall) / ratio(base.stall)
		bystanderRatio := ratio(c.bystander.percentile(99.9)) / ratio(base.bystander.percentile(99.9))

		c.addRow(t,
			stallRatio,
			bystanderRatio,
			ratiosOrNone(c.cpu(), base.cpu()),
			ratiosOrNone(c.fill, base.fill),
			ratiosOrNone(c.drain, base.drain),
			ratiosOrNone(c.restart, base.restart),
		)
		e.note("%s, %s at most %s", t.Name, targetsAre, targets)
	}
}

// addRow adds a row to t with the case's shapeColumns, followed by values.
func (c *shapeCase) addRow(t *table, values ...any) {
	name := c.target.name
	if !c.target.isQserver {
		name += ", " + c.shape.redis
	}

	labels := []any{c.shape.name, count(c.n), name}
	t.row(append(labels, values...)...)
}

// ratiosOrNone returns the ratios of[i]/by[i] as a table cell. The cell is empty (nil) if a round of the baseline was
// too short to measure.
func ratiosOrNone(of, by []ratio) any {
	if slices.Contains(by, 0) {
		return nil
	}
	return ratios(of, by)
}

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
	turns:   1,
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
		parsedVar(fs, &bytes, "size", "100", "bytes of a body", bodySize)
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

			var cells []*shapeCell
			for _, n := range sizes {
				for _, s := range allShapes {
					if !slices.Contains(selected, s.name) {
						continue
					}
					for _, t := range targets {
						if t.isQserver || s.redis != "" {
							cells = append(cells, &shapeCell{target: t, shape: s, n: int64(n), settle: *settle, bystander: newLatencies()})
						}
					}
				}
			}
			if len(cells) == 0 {
				return errors.New("nothing to measure: no server supports these shapes and sizes")
			}

			// Report what was measured even if a round fails.
			err = inRounds(e.turns, cells, func(_ int, c *shapeCell) error { return c.measure(ctx, e, mixedMessage(bytes, maxBytes)) })
			measured := slices.DeleteFunc(cells, func(c *shapeCell) bool { return len(c.drain) == 0 })
			reportShapes(e, measured)
			return err
		}
	},
}

// A shapeCell holds the results of one server with one shape and size.
type shapeCell struct {
	target target
	shape  shape
	n      int64
	settle time.Duration

	fill, drain []ratio // µs of CPU time per message, by round
	restart     []ratio // seconds of CPU time
	peak        size
	stall       time.Duration
	getStall    time.Duration
	bystander   *latencies  // of all rounds
	p99         []ratio     // ms, of the bystander, by round
	writes      shapeWrites // of the last round
}

func (c *shapeCell) String() string {
	return fmt.Sprintf("%v, %s, %v messages", c.target, c.shape.name, count(c.n))
}

// measure runs one round on a new server: it fills it with c.n messages, restarts it after kill -9 and drains it. It
// adds the CPU times and pauses to the results in c, which keeps only the latest round's disk writes.
func (c *shapeCell) measure(ctx context.Context, e *env, msg *message) error {
	s, err := c.startServer(ctx, e)
	if err != nil {
		return err
	}
	defer func() {
		s.proc.kill() // a clean shutdown would only take time
		s.stop()
	}()

	l, err := openShape(ctx, s, shapeConnections, c.shape, c.n, msg)
	if err != nil {
		return err
	}
	defer l.close()

	// During the fill and the drain, a bystander sends jobs through another queue, to show how long unrelated jobs
	// wait. phase returns the server's CPU time per message.
	waits := newLatencies()
	b, err := openBystander(ctx, s, waits)
	if err != nil {
		return err
	}
	defer b.close()
	phase := func(name string, do func() error) (cpu ratio, err error) {
		err = b.during(ctx, e, func() (err error) {
			cpu, err = c.phase(e, name, l, do)
			return err
		})
		return cpu, err
	}

	fillCPU, err := phase("fill", l.fill)
	if err != nil {
		return err
	}
	writes := shapeWrites{payload: msg.payload(c.n)}
	if writes.filled, err = s.proc.fileIO(); err != nil {
		return err
	}

	// The new process's counters start at zero, so they show what the recovery has cost.
	if err := crashAndRestart(ctx, e, s); err != nil {
		return err
	}
	if writes.restarted, err = s.proc.fileIO(); err != nil {
		return err
	}
	restartCPU, err := s.proc.cpu()
	if err != nil {
		return err
	}
	if err := l.reconnect(ctx); err != nil {
		return err
	}
	if err := b.reconnect(ctx); err != nil {
		return err
	}

	drainCPU, err := phase("drain", l.drain)
	if err != nil {
		return err
	}
	if err := errors.Join(l.checkAllReceived(), l.checkCount(ctx, 0)); err != nil {
		return err
	}

	// Wait, so that the bytes written can include the last checkpoint.
	time.Sleep(c.settle)
	if writes.drained, err = s.proc.fileIO(); err != nil {
		return err
	}

	c.writes = writes
	c.fill = append(c.fill, fillCPU)
	c.drain = append(c.drain, drainCPU)
	c.restart = append(c.restart, ratio(restartCPU.Seconds()))
	c.recordPauses(l, waits)
	return nil
}

// startServer starts the cell's server. For Redis, it notes how the setup differs.
func (c *shapeCell) startServer(ctx context.Context, e *env) (*server, error) {
	t := c.target
	if !t.isQserver {
		t.flags = []string{"--auto-aof-rewrite-percentage", "0"}
		e.note("Redis's log rewriting is off, because it takes a second process. That spares Redis memory and pauses, but slows its restart")
		if c.shape.redis == redisSortedSet {
			e.note("Sorted sets use ZADD and ZPOPMIN of 100, without acks")
		}
	}
	return t.start(ctx, e)
}

// recordPauses adds a round's slowest round trips and its bystander's waits to the results.
func (c *shapeCell) recordPauses(l *shapeLoad, waits *latencies) {
	c.bystander.merge(waits)
	c.p99 = append(c.p99, ratio(waits.at(99).Seconds()*1000))
	for _, w := range l.workers {
		c.stall = max(c.stall, w.stall)
		c.getStall = max(c.getStall, w.getStall)
	}
}

// phase runs do while it samples memory and prints progress. It returns the server's CPU time per message in µs.
func (c *shapeCell) phase(e *env, name string, l *shapeLoad, do func() error) (ratio, error) {
	before, err := l.proc.cpu()
	if err != nil {
		return 0, err
	}

	began := time.Now()
	done := make(chan error)
	go func() { done <- do() }()

	sample := time.Tick(10 * time.Millisecond)
	progress := time.Tick(10 * time.Second)
	for {
		select {
		case <-sample:
			l.proc.sampleAnon()
		case <-progress:
			fmt.Fprintf(e.stderr, "shapes: %v: %s at %v\n", c, name, count(l.progress.Load()))
		case err := <-done:
			if err != nil {
				return 0, fmt.Errorf("%s: %w", name, err)
			}
			c.peak = max(c.peak, l.proc.sampleAnon())
			after, err := l.proc.cpu()
			if err != nil {
				return 0, err
			}
			fmt.Fprintf(e.stderr, "shapes: %v: %s took %v, CPU %v, peak %v\n", c, name, span(time.Since(began)), span(after-before), l.proc.peakAnon)
			return ratio((after - before).Microseconds()) / ratio(c.n), nil
		}
	}
}

// crashAndRestart kills qserver or Redis, and waits until it has recovered its data.
func crashAndRestart(ctx context.Context, e *env, s *server) error {
	if s.isQserver {
		return s.restart(ctx, e, withSIGKILL)
	}
	s.proc.kill()
	return s.exec(ctx, e, s.proc.cmd.Path, s.proc.cmd.Args[1:], func() bool {
		c, err := s.dial(ctx)
		if err != nil {
			return false
		}
		defer c.Close()
		_, _, err = c.Get([]byte("absent"), noWait) // fails while Redis is loading
		return err == nil
	})
}

// cpu returns the CPU time of the fill and the drain together, by round.
func (c *shapeCell) cpu() []ratio {
	sum := slices.Clone(c.fill)
	for i := range sum {
		sum[i] += c.drain[i]
	}
	return sum
}

// shapeColumns identify the rows of every table of shapes.
var shapeColumns = []string{"shape", "messages", "server"}

// reportShapes adds the tables of the shapes scenario. Each element of cells holds the results of one server with one
// size and one shape, which is an order in which messages arrive and leave. Besides the absolute figures, it shows each
// relative to the plain FIFO shape, "ready", and to the first size.
func reportShapes(e *env, cells []*shapeCell) {
	newTable := func(name string, columns ...string) *table {
		return e.table(name, slices.Concat(shapeColumns, columns)...)
	}
	costs := newTable("Server CPU time and peak anonymous memory", "fill, µs each", "drain, µs each", "restart, s", "memory")
	pauses := newTable("Pauses", "slowest round trip", "of 100 gets", "bystander p99.9", "bystander max", "bystander jobs")
	relative := []string{"slowest round trip", "bystander p99.9", "CPU, fill + drain", "fill", "drain", "restart"}
	byShape, bySize := newTable("Relative to ready", relative...), newTable("Relative to the first size", relative...)

	for _, c := range cells {
		name := c.target.name
		if !c.target.isQserver {
			name += ", " + c.shape.redis
		}
		row := func(t *table, values ...any) { t.row(append([]any{c.shape.name, count(c.n), name}, values...)...) }

		var gets any // a sorted set has none
		if c.getStall > 0 {
			gets = span(c.getStall)
		}
		tail := c.bystander.at(99.9)
		row(costs, spreadOf(c.fill), spreadOf(c.drain), spreadOf(c.restart), c.peak)
		row(pauses, span(c.stall), gets, span(tail), span(c.bystander.at(100)), count(c.bystander.count()))

		// compare adds a row to t with the ratios of c to the same server's results for the given shape and size, if
		// those were measured. It also notes the target ratios.
		compare := func(t *table, shape string, n int64, targets string) {
			for _, base := range cells {
				matches := base.target.name == c.target.name && base.shape.name == shape && base.n == n
				if !matches || base == c {
					continue
				}
				row(t, ratio(c.stall)/ratio(base.stall), ratio(tail)/ratio(base.bystander.at(99.9)), ratiosOrNone(c.cpu(), base.cpu()),
					ratiosOrNone(c.fill, base.fill), ratiosOrNone(c.drain, base.drain), ratiosOrNone(c.restart, base.restart))
				e.note("%s, %s at most %s", t.Name, targetsAre, targets)
			}
		}
		compare(byShape, "ready", c.n, "4 for the slowest round trip, 2 for the bystander, and in CPU time 4 for groups100k and 3 for delays and restarts")
		compare(bySize, c.shape.name, cells[0].n, "1.5 in CPU time")
	}

	reportWrites(e, cells)
	reportBystanders(e, cells)
	e.Tables = slices.DeleteFunc(e.Tables, func(t *table) bool { return len(t.Rows) == 0 })
}

// ratiosOrNone returns an empty cell if a round of the baseline was too short to measure.
func ratiosOrNone(of, by []ratio) any {
	if slices.Contains(by, 0) {
		return nil
	}
	return ratios(of, by)
}

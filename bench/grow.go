package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"slices"
	"time"
)

// A growAxis is a dimension that the scenario varies, such as the size of the backlog. setUp brings a server to size n
// before the measurement. Its argument other is an extra session that is not measured.
type growAxis struct {
	name, title  string
	sizes        []int
	layout       layout
	targetBySize map[int]string // by size: the target rate, relative to that at the smallest size
	setUp        func(l *load, other *session, n int64) error
}

var grow = scenario{
	name:    "grow",
	title:   "what it costs when work grows: backlog, queues, connections, one old unacked message",
	servers: "qserver/enqueue",
	seconds: 0.5,
	rounds:  5,
	about: `Starts a server for each size on each of -axes: the backlog, the number of one-message queues, the number of connections
used round-robin, or the messages acked while an older one stays unacked. The servers are measured in rounds. Each of
-workers enqueues a message and gets and deletes one, so that the size stays constant. An operation's rate is the number
of workers divided by its mean latency. A backlog larger than -drain is only counted at the end, not drained.`,
	prepare: func(fs *flag.FlagSet) func(context.Context, *env) error {
		fill := func(workload *load, _ *session, total int64) error {
			senders := workload.sessions[:workload.senders]
			return inParallel(senders, func(sess *session) error { return sess.fill(sess.shareOf(total)) })
		}
		noSetUp := func(*load, *session, int64) error { return nil }

		axes := []growAxis{
			{
				name: "backlog", title: "messages of backlog in the queue", layout: oneQueue, setUp: fill,
				targetBySize: map[int]string{10_000_000: "get 0.85"},
			},
			{
				name: "queues", title: "queues with a message each", layout: manyQueues, setUp: fill,
				targetBySize: map[int]string{100_000: "get+delete 0.7"},
			},
			{name: "connections", title: "connections, used round-robin", layout: oneQueue, setUp: noSetUp},
			{name: "held", title: "messages acked behind an unacked one", layout: oneQueue, setUp: holdOldMessage},
		}
		defaults := []string{"10,10000,100000", "1,1000,10000", "1,64,1000", "1000,50000"}
		for i := range axes {
			parsedVar(fs, &axes[i].sizes, axes[i].name, defaults[i], axes[i].title, listOf(positive))
		}

		var selectedAxes []string
		var workers, bytes, drain int
		parsedVar(fs, &selectedAxes, "axes", "backlog,queues,connections,held", "dimensions to vary",
			listOf(oneOf("backlog", "queues", "connections", "held")))
		positiveVar(fs, &workers, "workers", 8, "goroutines that store and take")
		parsedVar(fs, &bytes, "size", "200", "bytes of a body", parseBodySize)
		positiveVar(fs, &drain, "drain", 1_000_000, "largest backlog that is drained and checked in the end")

		return func(ctx context.Context, e *env) error {
			all, err := e.targets(func(t target) bool { return isQueue(t) && t.can("chain") })
			if err != nil {
				return err
			}

			for _, axis := range axes {
				if !slices.Contains(selectedAxes, axis.name) {
					continue
				}

				results := e.table(axis.title, "server", axis.name,
					"set a second", "set p99", "get a second", "get p99", "get+delete a second",
					"set, of the first", "get, of the first", "get+delete, of the first", "aim", "RSS", "on disk")
				for _, subject := range all {
					for _, part := range axis.partsFor(subject) {
						err := part.measure(ctx, e, results, subject, workers, int64(drain), newMessage(bytes))
						if err != nil {
							return fmt.Errorf("%v, %s: %w", subject, axis.name, err)
						}
					}
				}
			}
			return nil
		}
	},
}

// holdOldMessage leaves one old message reserved by holder, and then enqueues and acks ackCount newer ones. This sets
// up the measurement of whether an unacked message slows the server down.
func holdOldMessage(workload *load, holder *session, ackCount int64) error {
	first := workload.sessions[0]
	if _, err := enqueueOne(first); err != nil {
		return err
	}

	id, err := holder.get(holder.holdingKey(), noWait)
	if err != nil || id < 0 { // A negative ID means that there was no message.
		return errors.Join(err, errMissing)
	}

	const batchSize = 10_000
	for remaining := ackCount; remaining > 0; remaining -= batchSize {
		fillErr := first.fill(min(remaining, batchSize))
		drainErr := first.drain()
		if err := errors.Join(fillErr, drainErr); err != nil {
			return err
		}
	}
	return nil
}

// These are the indexes of growPoint.times and growPoint.rates.
const (
	growSet = iota
	growGet
	growGetDelete
)

// growPoint is the load and the results of one server at one size of an axis.
type growPoint struct {
	*load
	sizeOnAxis int
	times      [3]*latencies // of set, get, get+delete
	rates      [3][]rate     // of the same operations, by round
}

// measure shows how the subject server slows down as one dimension grows, such as its backlog. It starts an instance
// for each of axis.sizes, measures them in alternating rounds, and adds a row for each to results. The remaining
// messages are then drained and verified, or only counted if there are more than drainLimit.
func (axis growAxis) measure(
	ctx context.Context, e *env, results *table, subject target, workers int, drainLimit int64, msg *message,
) error {
	instances := slices.Repeat([]target{subject}, len(axis.sizes))
	return e.withServers(ctx, instances, func(servers []*server) error {
		var points []*growPoint
		for i, srv := range servers {
			size := axis.sizes[i]
			workload, err := axis.openLoad(ctx, srv, size, workers, msg)
			if err != nil {
				return err
			}
			defer workload.close()

			point, err := axis.growTo(workload, size)
			if err != nil {
				return err
			}
			points = append(points, point)
		}

		if err := e.awaitIdle(ctx, servers); err != nil {
			return err
		}

		err := inRounds(e.rounds, points, func(_ int, point *growPoint) error {
			return point.measureRound(ctx, e, min(workers, point.senders))
		})
		if err != nil {
			return err
		}

		// Report each size relative to the first.
		for _, point := range points {
			if err := point.reportAndVerify(ctx, results, axis, points[0], drainLimit); err != nil {
				return fmt.Errorf("%d: %w", point.sizeOnAxis, err)
			}
		}
		return nil
	})
}

// openLoad opens the sessions that are measured at one size of the axis, and a spare one after them.
func (a growAxis) openLoad(ctx context.Context, srv *server, axisSize, workers int, msg *message) (*load, error) {
	senders := workers
	if a.name == "connections" {
		senders = axisSize
	}

	options := loadOptions{layout: a.layout, queues: axisSize, queue: "grow", msg: msg, senders: senders}
	return srv.openLoad(ctx, senders+1, options)
}

// growTo brings the workload's server to axisSize, such as a backlog of that many messages. It returns the point to
// measure.
func (a growAxis) growTo(workload *load, axisSize int) (*growPoint, error) {
	point := &growPoint{
		load:       workload,
		sizeOnAxis: axisSize,
		times:      [3]*latencies{newLatencies(), newLatencies(), newLatencies()},
	}

	// The spare session is not measured, so setUp can use it to hold a message.
	spare := workload.sessions[len(workload.sessions)-1]
	if err := a.setUp(workload, spare, int64(axisSize)); err != nil {
		return nil, fmt.Errorf("fill %d: %w", axisSize, err)
	}
	return point, nil
}

// partsFor divides the axis into parts whose sizes can be measured side by side. An external server exists only once, so
// it gets one size at a time.
func (a growAxis) partsFor(t target) []growAxis {
	if t.externalSpec == "" {
		return []growAxis{a}
	}

	var parts []growAxis
	for _, axisSize := range a.sizes {
		part := a
		part.sizes = []int{axisSize}
		parts = append(parts, part)
	}
	return parts
}

// measureRound measures one round, in which each worker repeatedly stores a message and then gets and deletes one. A worker
// uses its connections round-robin.
func (g *growPoint) measureRound(ctx context.Context, e *env, workers int) error {
	// Worker i rotates through the sessions i, i+workers, i+2*workers and so on.
	sessionsByWorker := make([][]*session, workers)
	for i, sess := range g.sessions[:g.senders] { // The spare session after the senders is not measured.
		sessionsByWorker[i%workers] = append(sessionsByWorker[i%workers], sess)
	}

	round := growRound{sets: newLatencies(), gets: newLatencies(), getDeletes: newLatencies()}
	nextByWorker := make([]int, workers)
	timeNextMessage := func(firstSession *session) (int64, error) {
		worker := firstSession.index // Worker i's first session is session i.
		sessions := sessionsByWorker[worker]
		next := nextByWorker[worker]
		nextByWorker[worker] = (next + 1) % len(sessions)
		return round.timeMessage(sessions[next])
	}

	// runClosedLoop calls timeNextMessage repeatedly, on one goroutine for each session that it is given. Its own rate
	// is unused, and so is its error for having none: addRound derives the rates from the latencies.
	firstSessions := g.sessions[:workers]
	_, _, err := g.runClosedLoop(ctx, e, firstSessions, timeNextMessage)
	if err != nil && !errors.Is(err, errWindowTooShort) {
		return err
	}

	return g.addRound(round, workers)
}

// A growRound holds the latencies of one round.
type growRound struct{ sets, gets, getDeletes *latencies }

// timeMessage enqueues a message, gets one and deletes it with an ack, and records the latencies. It returns the number
// of messages enqueued, which is 1 even if a later step fails.
func (r growRound) timeMessage(sess *session) (int64, error) {
	began := time.Now()
	if _, err := enqueueOne(sess); err != nil {
		return 0, err
	}

	enqueuedAt := time.Now()
	key := sess.key(sess.lastSequence())
	id, err := sess.get(key, noWait)
	if err != nil {
		return 1, err
	}
	if id < 0 {
		return 1, nil // The get found no message, so there is nothing to ack or record.
	}

	receivedAt := time.Now()
	if err := sess.ack(key); err != nil {
		return 1, err
	}

	r.getDeletes.add(time.Since(enqueuedAt))
	r.gets.add(receivedAt.Sub(enqueuedAt))
	r.sets.add(enqueuedAt.Sub(began))
	return 1, nil
}

// addRound adds the latencies and rates of a finished round to the results.
func (g *growPoint) addRound(round growRound, workers int) error {
	timesByOperation := []*latencies{growSet: round.sets, growGet: round.gets, growGetDelete: round.getDeletes}
	for op, times := range timesByOperation {
		if times.count() == 0 {
			return errors.New("nothing was done within the window")
		}

		g.times[op].histogram.Merge(times.histogram)

		// The operations were interleaved, so derive each one's rate from its mean latency. For example, 8 workers
		// with a mean of 1 ms make 8,000 operations per second.
		perSecond := float64(workers) * float64(time.Second) / times.histogram.Mean()
		g.rates[op] = append(g.rates[op], rate(perSecond))
	}
	return nil
}

// reportAndVerify adds a row with the results at g.sizeOnAxis, such as a backlog of that many messages. It then drains
// and verifies the remaining messages, or only checks their count if there are more than drainLimit. baseline holds the
// results at the first size, for comparison.
func (g *growPoint) reportAndVerify(ctx context.Context, results *table, axis growAxis, baseline *growPoint,
	drainLimit int64) error {
	var targetRatio, rss, onDisk any // A nil cell stays empty.
	if text := axis.targetBySize[g.sizeOnAxis]; text != "" && g.isQserver {
		targetRatio = text
	}

	if g.proc != nil { // An external server has no process to inspect.
		memory, memoryErr := g.proc.memory()
		disk, diskErr := g.diskUsage()
		if err := errors.Join(memoryErr, diskErr); err != nil {
			return err
		}
		rss = memory.RSS
		onDisk = disk.total()
	}

	perSecond := func(op int) any { return spreadOf(g.rates[op]) }
	p99 := func(op int) any { return duration(g.times[op].percentile(99)) }
	vsBaseline := func(op int) any { return ratios(g.rates[op], baseline.rates[op]) }
	results.row(
		g.name, count(g.sizeOnAxis),
		perSecond(growSet), p99(growSet),
		perSecond(growGet), p99(growGet),
		perSecond(growGetDelete),
		vsBaseline(growSet), vsBaseline(growGet), vsBaseline(growGetDelete),
		targetRatio, rss, onDisk,
	)

	return g.verifyRemaining(ctx, drainLimit)
}

// verifyRemaining drains and verifies the messages that are left. If they exceed drainLimit, it only checks their count.
func (g *growPoint) verifyRemaining(ctx context.Context, drainLimit int64) error {
	undelivered := g.totalSent() - g.seen.received()
	if undelivered > drainLimit {
		return g.checkCount(ctx, undelivered)
	}

	// The setup may have used the last session to keep one message unacked. The server counts that one too.
	holder := g.sessions[len(g.sessions)-1]
	if holder.taken > 0 {
		countErr := g.checkCount(ctx, undelivered+1)
		ackErr := holder.ack(holder.holdingKey())
		if err := errors.Join(countErr, ackErr); err != nil {
			return err
		}
	}
	return g.drainAndCheck(ctx)
}

// awaitIdle waits up to a minute for the servers to become idle, because they may still be writing files after a fill.
func (e *env) awaitIdle(ctx context.Context, servers []*server) error {
	const (
		interval   = 300 * time.Millisecond
		maxIdleCPU = interval / 20 // 5% of a core
		limit      = time.Minute
	)

	previousCPU := make([]time.Duration, len(servers))
	began := time.Now()
	for time.Since(began) < limit {
		busy := false
		for i, srv := range servers {
			if srv.proc == nil {
				continue // An external server has no process to inspect.
			}

			currentCPU, err := srv.proc.cpu()
			if err == nil && currentCPU-previousCPU[i] > maxIdleCPU {
				busy = true
			}
			previousCPU[i] = currentCPU
		}

		if !busy {
			return nil
		}
		if err := sleep(ctx, interval); err != nil {
			return err
		}
	}

	e.note("a server was still busy %s after it had been filled", limit)
	return nil
}

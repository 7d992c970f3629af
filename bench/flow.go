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

var flow = scenario{
	name:    "flow",
	title:   "producers and waiting consumers, 16 each: the highest rate, and latency end to end at a rate",
	servers: "qserver/never,qserver/enqueue",
	seconds: 3,
	rounds:  3,
	about: `Producers and consumers share one queue. First, producers enqueue as fast as the server responds, at most -outstanding
messages ahead of the consumers. Then, at each of -rates (a number a second, or a share of the highest rate such as 25%),
latency counts from a message's intended time until a consumer has it, and until its set is acknowledged; the last two tables have
the CPU time of all nodes per message, and the p99 by round. Finally, -many consumers each wait on their own queue.
Targets with close/open: 40,000 a second, p99 under 2 ms at a quarter of the highest rate.`,
	prepare: func(fs *flag.FlagSet) func(context.Context, *env) error {
		f := &flowRun{}
		positiveVar(fs, &f.producers, "producers", 16, "connections that store")
		positiveVar(fs, &f.consumers, "consumers", 16, "connections that wait for messages")
		parsedVar(fs, &f.size, "size", "200", "bytes of a body", parseBodySize)
		positiveVar(fs, &f.outstanding, "outstanding", 1000, "how many messages may be in flight at the highest rate")

		checkRateSpec := func(spec string) (string, error) {
			_, err := positiveFloat(strings.TrimSuffix(spec, "%"))
			return spec, err
		}
		parsedVar(fs, &f.rateSpecs, "rates", "10000,25%",
			"messages a second, or shares of the highest rate; empty: none", listOf(checkRateSpec))
		parsedVar(fs, &f.takeOptions.mode, "take", "wait",
			"how consumers take: wait, close/open or plain", oneOf("wait", "close/open", "plain"))
		fs.BoolVar(&f.withHighest, "highest", true,
			"measure the highest rate; -highest=false skips this part and its tables")

		many := fs.Uint("many", 1000, "consumers that each wait on their own queue; 0 skips this part")
		parsedVar(fs, &f.ownQueueRate, "many-rate", "2000",
			"messages per second for those consumers, in total", positiveFloat)
		fs.DurationVar(&f.takeOptions.wait, "wait", time.Second, "how long a get waits")

		return func(ctx context.Context, e *env) error {
			f.ownQueueConsumers = int(*many)
			return f.run(ctx, e)
		}
	},
}

type flowRun struct {
	producers, consumers, size, outstanding, ownQueueConsumers int
	rateSpecs                                                  []string
	ownQueueRate                                               float64
	takeOptions                                                takeOptions
	withHighest                                                bool
}

// runsByRate holds one server's finished fixed-rate runs, in the order of the rounds. A key is an entry of -rates, such
// as "10000" or "25%", or else ownQueuesLabel.
type runsByRate map[string][]*openLoop

// ownQueuesLabel names the runs in which every consumer waits on its own queue.
const ownQueuesLabel = "many"

// appendAll adds the runs of a later round.
func (r runsByRate) appendAll(later runsByRate) {
	for label, runs := range later {
		r[label] = append(r[label], runs...)
	}
}

// run measures producers and consumers that work at the same time. For each server, it reports the highest throughput,
// unless -highest=false, and the latencies at each of -rates.
func (f *flowRun) run(ctx context.Context, e *env) error {
	hasPercentRates := slices.ContainsFunc(f.rateSpecs, func(spec string) bool { return strings.HasSuffix(spec, "%") })
	if hasPercentRates && !f.withHighest {
		return errors.New("-highest=false needs -rates in messages a second, not shares of the highest rate")
	}

	targets, err := e.targets(f.canMeasure)
	if err != nil {
		return err
	}

	msg := newMessage(f.size)

	highestRatesByServer := make([][]rate, len(targets))
	runsByServer := make([]runsByRate, len(targets))
	for i := range runsByServer {
		runsByServer[i] = make(runsByRate)
	}

	err = e.withServers(ctx, targets, func(servers []*server) error {
		return inRounds(e.rounds, servers, func(i int, srv *server) error {
			highestRate, runs, err := f.measureRound(ctx, e, srv, msg)
			if err != nil {
				return err
			}

			runsByServer[i].appendAll(runs)
			if f.withHighest {
				highestRatesByServer[i] = append(highestRatesByServer[i], highestRate)
			}
			return nil
		})
	})
	if err != nil {
		return err
	}

	f.report(e, targets, highestRatesByServer, runsByServer)
	return nil
}

// canMeasure reports whether t is a queue that supports the consumers' way of taking messages.
func (f *flowRun) canMeasure(t target) bool {
	if f.takeOptions.mode == "close/open" && !t.can("chain") {
		return false
	}
	return isQueue(t)
}

// measureRound measures one server once: first its highest throughput, and then its latencies in a run at each of
// -rates, such as "10000" per second or "25%" of the highest. highestRate is 0 with -highest=false.
func (f *flowRun) measureRound(
	ctx context.Context, e *env, srv *server, msg *message,
) (highestRate rate, runs runsByRate, err error) {
	sharedQueue := loadOptions{layout: oneQueue, queue: "bench", msg: msg, senders: f.producers}
	if f.withHighest {
		if highestRate, err = f.measureHighestRate(ctx, e, srv, sharedQueue); err != nil {
			return 0, nil, fmt.Errorf("highest rate: %w", err)
		}
	}

	runs = make(runsByRate)
	for _, rateSpec := range f.rateSpecs {
		perSecond := offeredRate(rateSpec, highestRate)
		run, err := f.runAtRate(ctx, e, srv, rateSpec, perSecond, f.consumers, sharedQueue)
		if err != nil {
			return 0, nil, err
		}
		runs[rateSpec] = append(runs[rateSpec], run)
	}

	// Finally, with -many, give every consumer a queue of its own.
	if f.ownQueueConsumers == 0 {
		return highestRate, runs, nil
	}
	if srv.protocol == "rabbitmq" {
		e.note("%s is left out of -many: its client uses one queue per connection", srv.name)
		return highestRate, runs, nil
	}

	ownQueues := loadOptions{
		layout:  manyQueues,
		queues:  f.ownQueueConsumers,
		queue:   "many",
		msg:     msg,
		senders: f.producers,
	}
	run, err := f.runAtRate(ctx, e, srv, ownQueuesLabel, f.ownQueueRate, f.ownQueueConsumers, ownQueues)
	if err != nil {
		return 0, nil, err
	}

	runs[ownQueuesLabel] = append(runs[ownQueuesLabel], run)
	return highestRate, runs, nil
}

// runAtRate sends messages through srv at a fixed rate, and returns the finished run. label names the run in its error.
func (f *flowRun) runAtRate(
	ctx context.Context, e *env, srv *server, label string, perSecond float64, consumers int, options loadOptions,
) (*openLoop, error) {
	workload, err := srv.openLoad(ctx, f.producers+consumers, options)
	if err != nil {
		return nil, err
	}
	defer workload.close()

	loop := workload.newOpenLoop(e, f.takeOptions, perSecond)
	if err := loop.run(ctx); err != nil {
		return nil, fmt.Errorf("%s: %w", label, err)
	}
	return loop, nil
}

// offeredRate converts an entry of -rates to messages per second. The entry is such a number, as in "10000", or a share
// of the highest throughput, as in "25%".
func offeredRate(rateSpec string, highest rate) float64 {
	number, isPercent := strings.CutSuffix(rateSpec, "%")
	perSecond, _ := positiveFloat(number) // The flag's parser has validated it.
	if isPercent {
		perSecond *= float64(highest) / 100
	}
	return perSecond
}

// report adds the scenario's tables. highest and runsByServer have an element for each server in targets.
func (f *flowRun) report(e *env, targets []target, highest [][]rate, runsByServer []runsByRate) {
	caption := fmt.Sprintf("%d producers, %d consumers (%s), bodies of %d bytes",
		f.producers, f.consumers, f.takeOptions.mode, f.size)
	if f.withHighest {
		table := e.newComparison(targets, caption+": highest rate")
		table.add("jobs", f.size, f.producers+f.consumers, highest)
		table.noteBuildSummary(e)
	}

	f.addLatencyTable(e, caption, targets, runsByServer, f.rateSpecs)
	if f.ownQueueConsumers > 0 {
		ownQueuesCaption := fmt.Sprintf("%d producers, %d consumers (%s) on as many queues",
			f.producers, f.ownQueueConsumers, f.takeOptions.mode)
		f.addLatencyTable(e, ownQueuesCaption, targets, runsByServer, []string{ownQueuesLabel})
	}

	compared := e.pairUp(targets)
	f.addCPUTable(e, caption, compared, runsByServer)
	f.addP99Table(e, caption, compared, runsByServer)
}

// inSeconds is a duration of which spreads and ratios can be taken.
type inSeconds float64

func (t inSeconds) String() string { return duration(t * inSeconds(time.Second)).String() }

// addCPUTable adds a table of the servers' CPU time per message at each rate, with the ratio of each compared pair.
func (f *flowRun) addCPUTable(e *env, caption string, compared *comparison, runsByServer []runsByRate) {
	var rows [][]any
	for _, rateSpec := range f.rateSpecs {
		for _, row := range comparisonRows(compared, runsByServer, rateSpec, (*openLoop).cpuPerMessage) {
			rows = append(rows, append([]any{rateSpec}, row...))
		}
	}

	if len(rows) > 0 {
		results := e.table(caption+": server CPU time per message", "rate", "server", "CPU time", "against", "ratio")
		results.Rows = rows
	}
}

// cpuPerMessage returns the servers' CPU time per completed message, or 0 if it is unknown.
func (o *openLoop) cpuPerMessage() time.Duration {
	completed := o.completed.Load()
	if completed == 0 {
		return 0
	}
	return o.cpuTime / time.Duration(completed)
}

// addP99Table writes a table of each round's p99. A stall changes only one round here, whereas it can decide the p99 of the joined rounds.
func (f *flowRun) addP99Table(e *env, caption string, compared *comparison, runsByServer []runsByRate) {
	endToEndP99 := func(run *openLoop) time.Duration { return run.startLatency.percentile(99) }
	setResponseP99 := func(run *openLoop) time.Duration { return run.setLatency.percentile(99) }

	var rows [][]any
	for _, rateSpec := range f.rateSpecs {
		for _, row := range comparisonRows(compared, runsByServer, rateSpec, endToEndP99) {
			rows = append(rows, append([]any{rateSpec, "end to end"}, row...))
		}
		for _, row := range comparisonRows(compared, runsByServer, rateSpec, setResponseP99) {
			rows = append(rows, append([]any{rateSpec, "set response"}, row...))
		}
	}

	if len(rows) > 0 {
		results := e.table(caption+": p99 by round", "rate", "latency", "server", "p99", "against", "ratio")
		results.Rows = rows
	}
}

// comparisonRows returns table rows that compare the servers by one metric, such as the p99 latency, in their runs at
// the rate rateSpec. runsByServer is in the order of compared.targets. A row has four cells: a server, the median and
// range of its metric, the server that it is compared with, and the ratio between them.
func comparisonRows(
	compared *comparison, runsByServer []runsByRate, rateSpec string, metric func(*openLoop) time.Duration,
) (rows [][]any) {
	// Leave out a server whose metric is unknown (0) in any run.
	valuesByServer := make(map[string][]inSeconds)
	for i, server := range compared.targets {
		var values []inSeconds
		for _, run := range runsByServer[i][rateSpec] {
			seconds := metric(run).Seconds()
			values = append(values, inSeconds(seconds))
		}
		if !slices.Contains(values, 0) {
			valuesByServer[server.name] = values
		}
	}

	for _, server := range compared.targets {
		if valuesByServer[server.name] != nil {
			rows = append(rows, compared.figureRows(server.name, valuesByServer)...)
		}
	}
	return rows
}

// figureRows returns a row for each comparison of the named server, or else a single row without a ratio.
func (c *comparison) figureRows(name string, figuresByServer map[string][]inSeconds) (rows [][]any) {
	ours := figuresByServer[name]
	for _, pair := range c.pairs {
		theirs := figuresByServer[pair.theirs]
		if pair.ours == name && theirs != nil {
			rows = append(rows, []any{name, spreadOf(ours), pair.theirs, ratios(ours, theirs)})
		}
	}

	if len(rows) == 0 {
		return [][]any{{name, spreadOf(ours), nil, nil}}
	}
	return rows
}

// measureHighestRate returns the end-to-end throughput while producers enqueue as fast as they can.
func (f *flowRun) measureHighestRate(ctx context.Context, e *env, srv *server, options loadOptions) (rate, error) {
	workload, err := srv.openLoad(ctx, f.producers+f.consumers, options)
	if err != nil {
		return 0, err
	}
	defer workload.close()

	// This semaphore limits how far the producers get ahead of the consumers.
	inFlight := make(chan struct{}, f.outstanding)
	combinedRate, _, err := workload.runClosedLoop(ctx, e, workload.sessions, func(sess *session) (int64, error) {
		if sess.index < f.producers {
			return f.produceOne(sess, inFlight)
		}
		return f.consumeOne(sess, inFlight)
	})
	if err != nil {
		return 0, err
	}

	throughput := combinedRate / 2 // Each message was counted by both its producer and its consumer.
	return throughput, workload.drainAndCheck(ctx)
}

// produceOne takes a slot of inFlight and stores a message. It returns 1, or 0 once the measurement has ended.
func (f *flowRun) produceOne(sess *session, inFlight chan<- struct{}) (int64, error) {
	select {
	case inFlight <- struct{}{}:
		return enqueueOne(sess)
	case <-sess.load.stopped:
		return 0, nil
	}
}

// consumeOne waits for a message and frees its slot of inFlight. It returns 1, or 0 once the measurement has ended.
func (f *flowRun) consumeOne(sess *session, inFlight <-chan struct{}) (int64, error) {
	for !sess.load.stop.Load() {
		id, err := f.takeOptions.getOne(sess, sess.currentKey)
		if err != nil {
			return 0, err
		}
		if id < 0 {
			continue // The get found no message.
		}

		<-inFlight
		if f.takeOptions.mode == "close/open" {
			return 1, nil // The next get acks the message.
		}
		return 1, sess.ack(sess.currentKey)
	}
	return 0, nil
}

// addLatencyTable adds a table of latency percentiles, with all rounds merged. Each server and rate gets two rows: the
// time until a consumer had the message, and the time until its set was acknowledged. runsByServer[i] holds the runs of
// server targets[i] by rate. They must have ended, because their histograms are read without locking.
func (f *flowRun) addLatencyTable(e *env, caption string, targets []target, runsByServer []runsByRate, rates []string) {
	columns := append([]string{"server", "wanted a second", "through a second", "latency"}, percentiles...)
	results := e.table(caption+", latency from the intended time", columns...)

	for i, srv := range targets {
		for _, rateSpec := range rates {
			if rounds := runsByServer[i][rateSpec]; len(rounds) > 0 {
				addMergedLatencyRows(results, srv.name, rounds)
			}
		}
	}
}

// addMergedLatencyRows merges the rounds of the named server at one rate, and adds their two rows to results.
func addMergedLatencyRows(results *table, name string, rounds []*openLoop) {
	var wanted, achieved []rate
	started := newLatencies()
	stored := newLatencies()
	for _, round := range rounds {
		throughput := float64(round.completed.Load()) / round.window.Seconds()
		wanted = append(wanted, rate(round.perSecond))
		achieved = append(achieved, rate(throughput))
		started.histogram.Merge(round.startLatency.histogram)
		stored.histogram.Merge(round.setLatency.histogram)
	}

	addRow := func(label string, times *latencies) {
		row := []any{name, spreadOf(wanted).Median, spreadOf(achieved).Median, label}
		row = append(row, times.percentiles()...)
		results.row(row...)
	}
	addRow("end to end", started)
	addRow("set response", stored)
}

package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/http"
	"slices"
	"sync"
	"time"
)

var queues = scenario{
	name:    "queues",
	title:   "100,000 queues, unless -n says otherwise, with one message each: rates, memory, start-up, statistics",
	servers: "qserver/enqueue",
	seconds: 1,
	rounds:  3,
	about: `Stores a message in each of -n queues, and reports the server's memory and disk as backlog does. Then it times stats,
stats queues, pages of GET /api/v1/queues and a scrape of the metrics of 10,000 queues. Four connections set, get and delete
a message each millisecond, alternately with and without a client that keeps requesting these. Finally, it times a
start after kill -9 and after SIGTERM.`,
	prepare: func(fs *flag.FlagSet) func(context.Context, *env) error {
		var queueCount, connections, bytes int
		positiveVar(fs, &queueCount, "n", 100_000, "queues")
		positiveVar(fs, &connections, "connections", 16, "connections")
		parsedVar(fs, &bytes, "size", "200", "bytes of a body", parseBodySize)

		return func(ctx context.Context, e *env) error {
			all, err := e.targets(isSingleQserver)
			if err != nil {
				return err
			}

			options := loadOptions{layout: keyEach, queue: "queue", msg: newMessage(bytes)}
			return e.withLoads(ctx, all, connections, options, func(loads []*load) error {
				for _, l := range loads {
					if err := l.measureQueues(ctx, e, int64(queueCount)); err != nil {
						return fmt.Errorf("%v: %w", l, err)
					}
				}
				return nil
			})
		}
	},
}

// measureQueues measures what queueCount queues of one message each cost a server: its memory and disk usage, the time
// of statistics and restarts, and the rates of filling and draining.
func (l *load) measureQueues(ctx context.Context, e *env, queueCount int64) error {
	recorder := e.newPhaseRecorder(l.server)

	err := inOrder(
		recorder.step("empty", noMessages, func() error { return nil }),
		recorder.step("one message each", queueCount, func() error { return l.repeatAcrossSessions(queueCount, enqueueOne) }),
		func() error { return l.checkCount(ctx, queueCount) },
		func() error { return l.timeStatistics(ctx, e, queueCount) },
		func() error { return l.measureInterference(ctx, e) },
		func() error { return recorder.restart(ctx, l, withSIGKILL) },
		func() error { return recorder.restart(ctx, l, withSIGTERM) },
		recorder.step("all taken", queueCount, func() error { return l.repeatAcrossSessions(queueCount, getDelete) }),
	)
	if err != nil {
		return err
	}

	const filledRow = 1 // "one message each"
	perQueue := int64(recorder.anonGrowthAt(filledRow)) / queueCount

	e.note("%s: %d bytes of anonymous memory per queue with its message, %d of them its body",
		l.name, perQueue, len(l.msg.body))
	return nil
}

// repeatAcrossSessions divides total repetitions of an operation among the sessions, and runs them.
func (l *load) repeatAcrossSessions(total int64, do operation) error {
	return l.eachSession(func(s *session) error { return s.repeat(s.shareOf(total), do) })
}

// anonGrowthAt returns how much more anonymous memory a row of the table shows than the empty server had.
func (w *phaseRecorder) anonGrowthAt(row int) size {
	column := slices.Index(w.phaseTable.Columns, "anonymous")
	anonymous := w.phaseTable.Rows[row][column].(size)
	return anonymous - w.empty.Anon
}

// timeStatistics times the commands and endpoints that report on queues. The server must have exactly queueCount
// queues.
func (l *load) timeStatistics(ctx context.Context, e *env, queueCount int64) error {
	title := fmt.Sprintf("%s: statistics of %s queues, median of %d", l.name, count(queueCount), e.rounds)
	timings := e.table(title, "command", "took", "answer")
	for _, command := range l.statisticsCommands(ctx, queueCount) {
		took, answer, err := command.medianTime(e.rounds)
		if err != nil {
			return fmt.Errorf("%s: %w", command.name, err)
		}

		answerSize := fmt.Sprintf("%s %s", count(answer), command.unit)
		timings.row(command.name, took, answerSize)
	}
	return nil
}

// A statisticsCommand is a command or an HTTP request that reports on queues.
type statisticsCommand struct {
	name, unit string
	run        func() (int, error) // returns the size of the response, in unit
}

// statisticsCommands returns the commands to time on a server that has queueCount queues.
func (l *load) statisticsCommands(ctx context.Context, queueCount int64) []statisticsCommand {
	stats := func(section string) func() (int, error) {
		return func() (int, error) {
			lines, err := l.sessions[0].memcache().Stats(section)
			return len(lines), err
		}
	}
	listQueues := func() (int, error) { return l.listAllQueues(ctx, queueCount) }
	getOldestPage := func() (int, error) {
		_, size, err := getJSON[queuesPage](ctx, l.server, oldestPage)
		return size, err
	}
	scrapeMetrics := func() (int, error) {
		body, err := l.http(ctx, http.MethodGet, scrape)
		return len(body), err
	}

	return []statisticsCommand{
		{name: "stats", unit: "lines", run: stats("")},
		{name: "stats queues", unit: "lines", run: stats("queues")},
		{name: "GET /api/v1/queues, pages of 1,000", unit: "bytes", run: listQueues},
		{name: "GET " + oldestPage, unit: "bytes", run: getOldestPage},
		{name: "GET " + scrape, unit: "bytes", run: scrapeMetrics},
	}
}

// medianTime runs the command once per round, and returns its median duration and the size of its last response.
func (c statisticsCommand) medianTime(rounds int) (median duration, answer int, err error) {
	var took []float64
	for range rounds {
		began := time.Now()
		if answer, err = c.run(); err != nil {
			return 0, 0, err
		}

		took = append(took, float64(time.Since(began)))
	}

	return duration(spreadOf(took).Median), answer, nil
}

// listAllQueues reads all pages of the queue list and returns their total size. It fails if the number of queues
// differs from want.
func (l *load) listAllQueues(ctx context.Context, want int64) (bytes int, err error) {
	listed := int64(0)
	path := "/api/v1/queues?limit=1000"
	for path != "" { // The last page has no link to a next one.
		page, size, err := getJSON[queuesPage](ctx, l.server, path)
		if err != nil {
			return 0, err
		}

		listed += int64(len(page.Queues))
		bytes += size
		path = page.Next
	}

	if listed != want {
		return bytes, fmt.Errorf("%d queues are listed, %d are there", listed, want)
	}
	return bytes, nil
}

const (
	oldestPage = "/api/v1/queues?sort=age"
	scrape     = "/metrics?queue=queue-000000.*" // of 10,000 queues
)

// measureInterference reports how much continuous HTTP requests for statistics slow down queue commands.
func (l *load) measureInterference(ctx context.Context, e *env) error {
	paths := []string{"", oldestPage, scrape} // "" is the baseline, without HTTP requests
	p99sByPath := make([][]float64, len(paths))
	err := inRounds(e.rounds, paths, func(i int, path string) error {
		p99, err := l.commandP99During(ctx, e, path)
		p99sByPath[i] = append(p99sByPath[i], float64(p99))
		return err
	})
	if err != nil {
		return err
	}

	title := l.name + ": set, get and delete, one each millisecond on each of 4 connections"
	results := e.table(title, "while somebody asks for", "median p99", "ratio")

	baseline := p99sByPath[0]
	for i, path := range paths {
		median := duration(spreadOf(p99sByPath[i]).Median)
		results.row(cmp.Or(path, "nothing"), median, ratios(p99sByPath[i], baseline))
	}
	return nil
}

// commandP99During returns the p99 latency of set, get and delete while another client keeps requesting path. An empty
// path measures without that client. It uses up to four sessions, which nothing else may use during the call.
func (l *load) commandP99During(ctx context.Context, e *env, path string) (time.Duration, error) {
	until, stop := context.WithTimeout(ctx, e.warmUpTime+e.window)
	defer stop()

	var requester sync.WaitGroup
	var httpErr error
	if path != "" {
		requester.Go(func() { httpErr = l.keepRequesting(ctx, path, until.Done()) })
	}

	commandTimes := newLatencies()
	warmUpEnd := time.Now().Add(e.warmUpTime)
	sessions := l.sessions[:min(4, len(l.sessions))]
	err := inParallel(sessions, func(s *session) error {
		return s.timePacedCommands(until, warmUpEnd, commandTimes)
	})

	requester.Wait()
	return commandTimes.percentile(99), errors.Join(err, httpErr)
}

// keepRequesting repeats a GET of path until it fails or stop is closed, which lets the current request finish.
func (l *load) keepRequesting(ctx context.Context, path string, stop <-chan struct{}) error {
	for !isClosed(stop) {
		if err := httpDo(ctx, http.MethodGet, "http://"+l.admin+path, "", io.Discard); err != nil {
			return err
		}
	}
	return nil
}

// timePacedCommands sends set, get and delete once per millisecond, on a queue of its own, until ctx ends. Each command
// after warmUpEnd is one sample of took.
func (s *session) timePacedCommands(ctx context.Context, warmUpEnd time.Time, took *latencies) error {
	key := fmt.Appendf(nil, "beside%d", s.index)
	commands := []func() error{
		func() error { return s.Set(key, s.msg.flags, s.msg.body) },
		func() error {
			_, _, err := s.Get(key, noWait)
			return err
		},
		func() error {
			_, err := s.Delete(key)
			return err
		},
	}

	next := time.Now()
	for ctx.Err() == nil {
		next = next.Add(time.Millisecond)
		time.Sleep(time.Until(next))

		for _, command := range commands {
			began := time.Now()
			if err := command(); err != nil {
				return err
			}
			if began.After(warmUpEnd) {
				took.add(time.Since(began))
			}
		}
	}
	return nil
}

// inOrder runs steps until one fails.
func inOrder(steps ...func() error) error {
	for _, step := range steps {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}

// step returns a function that runs one measured phase, for use with inOrder.
func (w *phaseRecorder) step(name string, messages int64, work func() error) func() error {
	return func() error { return w.phase(name, messages, work) }
}

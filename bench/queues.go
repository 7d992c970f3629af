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
	turns:   3,
	about: `Stores a message in each of -n queues, and reports the server's memory and disk as backlog does. Then it times stats,
stats queues, pages of GET /api/v1/queues and a scrape of the metrics of 10,000 queues. Four connections set, get and delete
a message each millisecond, alternately with and without a client that keeps requesting these. Finally, it times a
start after kill -9 and after SIGTERM.`,
	prepare: func(fs *flag.FlagSet) func(context.Context, *env) error {
		var n, connections, bytes int
		positiveVar(fs, &n, "n", 100_000, "queues")
		positiveVar(fs, &connections, "connections", 16, "connections")
		parsedVar(fs, &bytes, "size", "200", "bytes of a body", bodySize)
		return func(ctx context.Context, e *env) error {
			all, err := e.targets(isSingleQserver)
			if err != nil {
				return err
			}
			return e.withLoads(ctx, all, connections, loadOptions{layout: keyEach, queue: "queue", msg: newMessage(bytes)}, func(loads []*load) error {
				for _, l := range loads {
					if err := l.measureQueues(ctx, e, int64(n)); err != nil {
						return fmt.Errorf("%v: %w", l, err)
					}
				}
				return nil
			})
		}
	},
}

// measureQueues measures what n queues of one message each cost a server: its memory and disk usage, the time of
// statistics and restarts, and the rates of filling and draining.
func (l *load) measureQueues(ctx context.Context, e *env, n int64) error {
	recorder := e.newPhaseRecorder(l.server)

	// all returns a step that runs an operation n times, divided among the sessions.
	all := func(do operation) func() error {
		return func() error { return l.eachSession(func(s *session) error { return s.repeat(s.share(n), do) }) }
	}

	err := inOrder(
		recorder.step("empty", noMessages, func() error { return nil }),
		recorder.step("one message each", n, all(set)),
		func() error { return l.checkCount(ctx, n) },
		func() error { return l.timeStatistics(ctx, e, n) },
		func() error { return l.measureInterference(ctx, e) },
		func() error { return recorder.restart(ctx, l, withSIGKILL) },
		func() error { return recorder.restart(ctx, l, withSIGTERM) },
		recorder.step("all taken", n, all(getDelete)),
	)
	if err != nil {
		return err
	}

	// Derive the memory per queue from the table's second row, "one message each".
	filledRow := recorder.t.Rows[1]
	filled := filledRow[slices.Index(recorder.t.Columns, "anonymous")].(size)
	perQueue := int64(filled-recorder.empty.Anon) / n
	e.note("%s: %d bytes of anonymous memory per queue with its message, %d of them its body", l.name, perQueue, len(l.msg.body))
	return nil
}

// timeStatistics times the commands and endpoints that report on queues. The server must have exactly n queues.
func (l *load) timeStatistics(ctx context.Context, e *env, n int64) error {
	stats := func(section string) func() (int, error) {
		return func() (int, error) {
			lines, err := l.sessions[0].memcache().Stats(section)
			return len(lines), err
		}
	}

	// Each run returns the size of its response, in the command's unit.
	commands := []struct {
		name, unit string
		run        func() (int, error)
	}{
		{"stats", "lines", stats("")},
		{"stats queues", "lines", stats("queues")},
		{"GET /api/v1/queues, pages of 1,000", "bytes", func() (int, error) { return l.listAllQueues(ctx, n) }},
		{"GET " + oldestPage, "bytes", func() (int, error) {
			_, size, err := getJSON[queuesPage](ctx, l.server, oldestPage)
			return size, err
		}},
		{"GET " + scrape, "bytes", func() (int, error) {
			body, err := l.http(ctx, http.MethodGet, scrape)
			return len(body), err
		}},
	}

	t := e.table(fmt.Sprintf("%s: statistics of %s queues, median of %d", l.name, count(n), e.turns), "command", "took", "answer")
	for _, command := range commands {
		var took []float64
		var answer int
		for range e.turns {
			began := time.Now()
			var err error
			if answer, err = command.run(); err != nil {
				return fmt.Errorf("%s: %w", command.name, err)
			}
			took = append(took, float64(time.Since(began)))
		}
		t.row(command.name, span(spreadOf(took).Median), fmt.Sprintf("%s %s", count(answer), command.unit))
	}
	return nil
}

// listAllQueues reads all pages of the queue list, which must have n queues, and returns their total size.
func (l *load) listAllQueues(ctx context.Context, n int64) (bytes int, err error) {
	queues := int64(0)
	for path := "/api/v1/queues?limit=1000"; path != ""; {
		page, size, err := getJSON[queuesPage](ctx, l.server, path)
		if err != nil {
			return 0, err
		}
		queues += int64(len(page.Queues))
		bytes += size
		path = page.Next
	}
	if queues != n {
		err = fmt.Errorf("%d queues are listed, %d are there", queues, n)
	}
	return bytes, err
}

const (
	oldestPage = "/api/v1/queues?sort=age"
	scrape     = "/metrics?queue=queue-000000.*" // of 10,000 queues
)

// measureInterference reports how much continuous HTTP requests for statistics slow down queue commands.
func (l *load) measureInterference(ctx context.Context, e *env) error {
	paths := []string{"", oldestPage, scrape}
	took := make([][]float64, len(paths))
	err := inRounds(e.turns, paths, func(i int, path string) error {
		p99, err := l.commandP99During(ctx, e, path)
		took[i] = append(took[i], float64(p99))
		return err
	})
	if err != nil {
		return err
	}
	t := e.table(l.name+": set, get and delete, one each millisecond on each of 4 connections", "while somebody asks for", "median p99", "ratio")
	for i, path := range paths {
		t.row(cmp.Or(path, "nothing"), span(spreadOf(took[i]).Median), ratios(took[i], took[0]))
	}
	return nil
}

// commandP99During returns the p99 latency of set, get and delete while another client keeps requesting path. An empty
// path measures without that client. Up to four sessions each send the three commands once per millisecond, on a queue
// of their own. Every command after the warm-up is one sample of a shared histogram, which does its own locking.
// Nothing else may use those sessions during the call.
func (l *load) commandP99During(ctx context.Context, e *env, path string) (time.Duration, error) {
	until, stop := context.WithTimeout(ctx, e.warm+e.window)
	defer stop()

	var asking sync.WaitGroup
	var httpErr error
	if path != "" {
		asking.Go(func() {
			for until.Err() == nil {
				httpErr = httpDo(ctx, http.MethodGet, "http://"+l.admin+path, "", io.Discard)
				if httpErr != nil {
					return
				}
			}
		})
	}

	all := newLatencies()
	warmUpEnd := time.Now().Add(e.warm)
	err := inParallel(l.sessions[:min(4, len(l.sessions))], func(s *session) error {
		key := fmt.Appendf(nil, "beside%d", s.index)
		commands := []func() error{
			func() error { return s.Set(key, s.msg.flags, s.msg.body) },
			func() error { _, _, err := s.Get(key, noWait); return err },
			func() error { _, err := s.Delete(key); return err },
		}

		next := time.Now()
		for until.Err() == nil {
			next = next.Add(time.Millisecond)
			time.Sleep(time.Until(next))
			for _, command := range commands {
				began := time.Now()
				if err := command(); err != nil {
					return err
				}
				if began.After(warmUpEnd) {
					all.add(time.Since(began))
				}
			}
		}
		return nil
	})

	asking.Wait()
	return all.at(99), errors.Join(err, httpErr)
}

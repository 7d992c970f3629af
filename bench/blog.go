package main

import (
	"context"
	_ "embed" // blog.php
	"errors"
	"flag"
	"fmt"
	"net"
	"os/exec"
	"strconv"
	"strings"
	"time"
)

// blogSet and blogTake are the operations per second that the blog post published for Kyoto Tycoon.
const blogSet, blogTake = rate(13806), rate(6956)

var blog = scenario{
	name:    "blog",
	title:   "one sequential client, the blog's payload: set, then get+delete, then a backlog",
	servers: "qserver/never,qserver/enqueue,memcached",
	seconds: 1,
	rounds:  15,
	about: `The experiment of the blog that this project starts from. One connection stores -n messages of its payload (a
PHP-serialized array of 243 bytes, client flags 4) one by one, then gets and deletes them one by one, in -turns turns.
With -php the client is PHP's Memcached. Then each server gets -backlog messages: rate, memory, disk, disk usage
after the drain, and how long defrag takes.`,
	prepare: func(fs *flag.FlagSet) func(context.Context, *env) error {
		var n int
		positiveVar(fs, &n, "n", 50_000, "messages")
		php := fs.Bool("php", false, "the client is PHP's Memcached")
		backlog := fs.Uint("backlog", 100_000, "size of the backlog (the blog had 3,000,000); 0 skips it")
		return func(ctx context.Context, e *env) error {
			if err := runBlog(ctx, e, max(n/e.rounds, 1), *php); err != nil || *backlog == 0 {
				return err
			}
			return runBlogBacklog(ctx, e, int64(*backlog))
		}
	},
}

// runBlog repeats the experiment of the blog post about Kyoto Tycoon, and reports each server's rates beside the
// published ones. In each round, one connection stores n messages one by one, and then gets and deletes them. If php is
// set, the client is PHP's Memcached.
func runBlog(ctx context.Context, e *env, n int, php bool) error {
	all, err := e.targets(func(t target) bool {
		if php && !isQueue(t) {
			return false
		}
		return t.can("take")
	})
	if err != nil {
		return err
	}
	sets, takes, err := measureBlogRates(ctx, e, all, n, php)
	if err != nil {
		return err
	}

	addBlogTables(e, all, n, sets, takes)
	return nil
}

// measureBlogRates repeats the benchmark of the blog post about Kyoto Tycoon: one connection stores n messages, and
// then gets and deletes them. It returns the rates of these two steps, by server and round. If usePHP is set, it
// measures with PHP's Memcached client instead of the Go client.
func measureBlogRates(ctx context.Context, e *env, targets []target, n int, usePHP bool) (setRates, dequeueRates [][]rate, err error) {
	runRound := (*load).sequentialRound
	if usePHP {
		runRound = (*load).phpRound
	}

	setRates, dequeueRates = make([][]rate, len(targets)), make([][]rate, len(targets))
	const connections = 1
	options := loadOptions{queue: "testkey", msg: blogMessage()}
	err = e.withLoads(ctx, targets, connections, options, func(loads []*load) error {
		for _, l := range loads {
			if _, _, err := l.sequentialRound(ctx, min(n, 1000)); err != nil { // a warm-up
				return fmt.Errorf("%v: %w", l, err)
			}
		}
		return inRounds(e.rounds, loads, func(i int, l *load) error {
			setSeconds, dequeueSeconds, roundErr := runRound(l, ctx, n)
			const wantRemaining = 0
			countErr := l.checkCount(ctx, wantRemaining)
			if err := errors.Join(roundErr, countErr); err != nil {
				return err
			}
			setRates[i] = append(setRates[i], rate(float64(n)/setSeconds))
			dequeueRates[i] = append(dequeueRates[i], rate(float64(n)/dequeueSeconds))
			return nil
		})
	})
	return setRates, dequeueRates, err
}

// addBlogTables compares the servers' rates, from rounds of n messages, with the published ones.
func addBlogTables(e *env, all []target, n int, sets, takes [][]rate) {
	t := e.table(fmt.Sprintf("%s messages of %d bytes, operations per second", count(n*e.rounds), len(blogBody)),
		"server", "set", "set, of the blog's", "get+delete", "get+delete, of the blog's")
	t.row("Kyoto Tycoon, as published", blogSet, nil, blogTake, nil)
	for i, c := range all {
		set, take := spreadOf(sets[i]), spreadOf(takes[i])
		t.row(c.name, set, ratio(set.Median/blogSet), take, ratio(take.Median/blogTake))
	}

	// Also compare the servers with each other.
	table := e.newComparison(all, "one connection")
	table.add("set", len(blogBody), 1, sets)
	table.add("get+delete", len(blogBody), 1, takes)
	table.summary(e)
}

// sequentialRound stores n messages one by one, and then gets and deletes them. It returns each phase's duration.
func (l *load) sequentialRound(ctx context.Context, n int) (setSeconds, dequeueSeconds float64, err error) {
	s := l.sessions[0]
	began := time.Now()
	setErr := s.repeat(int64(n), enqueueOne)
	setSeconds = time.Since(began).Seconds()

	// On memcached, the sets may have overwritten a single key. The gets need n separate messages.
	var fillErr error
	if l.overwritesOneKey {
		fillErr = s.fill(int64(n))
	}
	countErr := l.checkCount(ctx, int64(n))
	if err := errors.Join(setErr, fillErr, countErr); err != nil {
		return 0, 0, err
	}

	began = time.Now()
	err = s.repeat(int64(n), getDelete)
	return setSeconds, time.Since(began).Seconds(), err
}

//go:embed blog.php
var blogScript string

// phpRound is like sequentialRound, but uses PHP's Memcached client. The script verifies the messages.
func (l *load) phpRound(ctx context.Context, n int) (setSeconds, dequeueSeconds float64, err error) {
	host, port, err := net.SplitHostPort(l.addr)
	if err != nil {
		return 0, 0, err
	}
	out, err := exec.CommandContext(ctx, "php", "-r", strings.TrimPrefix(blogScript, "<?php"), "--", host, port, strconv.Itoa(n)).CombinedOutput()
	if err != nil {
		return 0, 0, fmt.Errorf("PHP's client: %w: %s", err, out)
	}
	_, err = fmt.Sscan(string(out), &setSeconds, &dequeueSeconds)
	return setSeconds, dequeueSeconds, err
}

// runBlogBacklog fills each server with n messages and drains it. For qserver, it also times a defrag.
func runBlogBacklog(ctx context.Context, e *env, n int64) error {
	if _, err := e.targets(isSingleManaged); err != nil { // The report already names the servers that were left out.
		return nil
	}
	t := e.table(fmt.Sprintf("a backlog of %s messages of %d bytes", count(n), len(blogBody)),
		"server", "set a second", "RSS", "anonymous", "on disk", "on disk when all was taken", "defrag", "on disk then")
	t.row("Kyoto Tycoon at 3,000,000, as published", blogSet, size(162<<20), nil, size(774<<20), size(813<<20), duration(2*time.Second), nil)
	return e.withEachServer(ctx, isSingleManaged, func(s *server) error {
		s.overwritesOneKey = false // else there is no backlog
		row, err := s.blogBacklog(ctx, n)
		t.row(row...)
		return err
	})
}

// blogBacklog fills the server with n messages and drains it. It returns a table row with the server's name, the
// enqueue rate, the resident and anonymous memory when full, and the disk usage when full and when drained. The last
// two cells, which only qserver fills, are the duration of a defrag and the disk usage after it.
func (s *server) blogBacklog(ctx context.Context, n int64) ([]any, error) {
	l, err := s.openLoad(ctx, 1, loadOptions{queue: "testkey", msg: blogMessage()})
	if err != nil {
		return nil, err
	}
	defer l.close()

	began := time.Now()
	if err := l.sessions[0].repeat(n, enqueueOne); err != nil {
		return nil, err
	}
	perSecond := rateSince(began, n)

	m, memoryErr := s.proc.memory()
	full, diskErr := s.diskUsage()
	countErr := l.checkCount(ctx, n)
	drainErr := l.drainAndCheck(ctx)
	if err := errors.Join(memoryErr, diskErr, countErr, drainErr); err != nil {
		return nil, err
	}

	// The caller reports the row even if a later reading of the disk usage fails.
	empty, err := s.diskUsage()
	row := []any{s.name, perSecond, m.RSS, m.Anon, full.total(), empty.total()}
	if err != nil || !s.isQserver {
		return append(row, nil, nil), err // without the figures of defrag
	}

	defragTime, err := s.stopAndDefrag(ctx)
	if err != nil {
		return nil, err
	}
	defragmented, err := s.diskUsage()
	return append(row, duration(defragTime), defragmented.total()), err
}

// stopAndDefrag stops the server, and returns how long a defrag of its data takes.
func (s *server) stopAndDefrag(ctx context.Context) (time.Duration, error) {
	if err := s.proc.stop(); err != nil {
		return 0, err
	}
	began := time.Now()
	if out, err := exec.CommandContext(ctx, s.proc.cmd.Path, "defrag", s.data).CombinedOutput(); err != nil {
		return 0, fmt.Errorf("defrag: %w: %s", err, out)
	}
	return time.Since(began), nil
}

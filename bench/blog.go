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
	about: `The experiment of the Kyoto Tycoon blog post. One connection stores -n messages of its payload (a
PHP-serialized array of 243 bytes, client flags 4) one by one, then gets and deletes them one by one, in -turns turns.
With -php the client is PHP's Memcached. Then each server gets -backlog messages: rate, memory, disk, disk usage
after the drain, and how long defrag takes.`,
	prepare: func(fs *flag.FlagSet) func(context.Context, *env) error {
		var messages int
		positiveVar(fs, &messages, "n", 50_000, "messages")
		php := fs.Bool("php", false, "the client is PHP's Memcached")
		backlog := fs.Uint("backlog", 100_000, "size of the backlog (the blog had 3,000,000); 0 skips it")

		return func(ctx context.Context, e *env) error {
			perRound := max(messages/e.rounds, 1)
			if err := runBlog(ctx, e, perRound, *php); err != nil {
				return err
			}

			if *backlog == 0 {
				return nil
			}
			return runBlogBacklog(ctx, e, int64(*backlog))
		}
	},
}

// runBlog repeats the experiment of the blog post about Kyoto Tycoon, and reports each server's rates beside the
// published ones. In each round, one connection stores perRound messages one by one, and then gets and deletes them. If
// php is set, the client is PHP's Memcached.
func runBlog(ctx context.Context, e *env, perRound int, php bool) error {
	targets, err := e.targets(func(t target) bool {
		if php && !isQueue(t) {
			return false
		}
		return t.can("take")
	})
	if err != nil {
		return err
	}

	setRates, dequeueRates, err := measureBlogRates(ctx, e, targets, perRound, php)
	if err != nil {
		return err
	}

	addBlogTables(e, targets, perRound, setRates, dequeueRates)
	return nil
}

// measureBlogRates repeats the benchmark of the blog post about Kyoto Tycoon: one connection stores perRound messages,
// and then gets and deletes them. It returns the rates of these two steps, by server and round. If usePHP is set, it
// measures with PHP's Memcached client instead of the Go client.
func measureBlogRates(
	ctx context.Context, e *env, targets []target, perRound int, usePHP bool,
) (setRates, dequeueRates [][]rate, err error) {
	runRound := (*load).sequentialRound
	if usePHP {
		runRound = (*load).phpRound
	}

	setRates = make([][]rate, len(targets))
	dequeueRates = make([][]rate, len(targets))

	const connections = 1
	options := loadOptions{queue: "testkey", msg: blogMessage()}
	err = e.withLoads(ctx, targets, connections, options, func(loads []*load) error {
		warmUpMessages := min(perRound, 1000)
		for _, workload := range loads {
			if _, _, err := workload.sequentialRound(ctx, warmUpMessages); err != nil {
				return fmt.Errorf("%v: %w", workload, err)
			}
		}

		return inRounds(e.rounds, loads, func(i int, workload *load) error {
			setSeconds, dequeueSeconds, roundErr := runRound(workload, ctx, perRound)

			const wantRemaining = 0
			countErr := workload.checkCount(ctx, wantRemaining)
			if err := errors.Join(roundErr, countErr); err != nil {
				return err
			}

			setRates[i] = append(setRates[i], rate(float64(perRound)/setSeconds))
			dequeueRates[i] = append(dequeueRates[i], rate(float64(perRound)/dequeueSeconds))
			return nil
		})
	})
	return setRates, dequeueRates, err
}

// addBlogTables compares the servers' rates, from rounds of perRound messages, with the published ones.
func addBlogTables(e *env, targets []target, perRound int, setRates, dequeueRates [][]rate) {
	caption := fmt.Sprintf("%s messages of %d bytes, operations per second", count(perRound*e.rounds), len(blogBody))
	results := e.table(caption, "server", "set", "set, of the blog's", "get+delete", "get+delete, of the blog's")
	results.row("Kyoto Tycoon, as published", blogSet, nil, blogTake, nil)
	for i, srv := range targets {
		set := spreadOf(setRates[i])
		take := spreadOf(dequeueRates[i])
		results.row(srv.name, set, ratio(set.Median/blogSet), take, ratio(take.Median/blogTake))
	}

	// Also compare the servers with each other.
	const connections = 1
	compared := e.newComparison(targets, "one connection")
	compared.add("set", len(blogBody), connections, setRates)
	compared.add("get+delete", len(blogBody), connections, dequeueRates)
	compared.noteBuildSummary(e)
}

// sequentialRound stores the given number of messages one by one, and then gets and deletes them. It returns each
// phase's duration.
func (l *load) sequentialRound(ctx context.Context, total int) (setSeconds, dequeueSeconds float64, err error) {
	sess := l.sessions[0]
	began := time.Now()
	setErr := sess.repeat(int64(total), enqueueOne)
	setSeconds = time.Since(began).Seconds()

	// On memcached, the sets may have overwritten a single key. Each get needs a message of its own.
	var fillErr error
	if l.overwritesOneKey {
		fillErr = sess.fill(int64(total))
	}
	countErr := l.checkCount(ctx, int64(total))
	if err := errors.Join(setErr, fillErr, countErr); err != nil {
		return 0, 0, err
	}

	began = time.Now()
	err = sess.repeat(int64(total), getDelete)
	return setSeconds, time.Since(began).Seconds(), err
}

// repeat runs op until it has handled the given number of messages. It returns errMissing if they run out first.
func (s *session) repeat(remaining int64, op operation) error {
	for remaining > 0 {
		handled, err := op(s)
		if err != nil {
			return err
		}
		if handled == 0 {
			return errMissing
		}

		remaining -= handled
	}

	return nil
}

//go:embed blog.php
var blogScript string

// phpRound makes PHP's Memcached client store the given number of messages, and then get, verify and delete them. It
// returns each phase's duration.
func (l *load) phpRound(ctx context.Context, total int) (setSeconds, dequeueSeconds float64, err error) {
	host, port, err := net.SplitHostPort(l.addr)
	if err != nil {
		return 0, 0, err
	}

	code := strings.TrimPrefix(blogScript, "<?php") // php -r takes code without the opening tag.
	cmd := exec.CommandContext(ctx, "php", "-r", code, "--", host, port, strconv.Itoa(total))
	out, err := cmd.CombinedOutput()
	if err != nil {
		return 0, 0, fmt.Errorf("PHP's client: %w: %s", err, out)
	}

	_, err = fmt.Sscan(string(out), &setSeconds, &dequeueSeconds)
	return setSeconds, dequeueSeconds, err
}

// runBlogBacklog fills each server with backlogSize messages and drains it. For qserver, it also times a defrag.
func runBlogBacklog(ctx context.Context, e *env, backlogSize int64) error {
	if _, err := e.targets(isSingleManaged); err != nil { // The report already names the servers that were left out.
		return nil
	}

	caption := fmt.Sprintf("a backlog of %s messages of %d bytes", count(backlogSize), len(blogBody))
	results := e.table(caption,
		"server", "set a second", "RSS", "anonymous", "on disk", "on disk when all was taken", "defrag", "on disk then")
	results.row("Kyoto Tycoon at 3,000,000, as published",
		blogSet, size(162<<20), nil, size(774<<20), size(813<<20), duration(2*time.Second), nil)

	return e.withEachServer(ctx, isSingleManaged, func(srv *server) error {
		srv.overwritesOneKey = false // else there is no backlog
		row, err := srv.blogBacklog(ctx, backlogSize)
		results.row(row...)
		return err
	})
}

// blogBacklog fills the server with backlogSize messages and drains it. It returns a table row with the server's name,
// the enqueue rate, the resident and anonymous memory when full, and the disk usage when full and when drained. The
// last two cells, which only qserver fills, are the duration of a defrag and the disk usage after it.
func (s *server) blogBacklog(ctx context.Context, backlogSize int64) ([]any, error) {
	workload, err := s.openLoad(ctx, 1, loadOptions{queue: "testkey", msg: blogMessage()})
	if err != nil {
		return nil, err
	}
	defer workload.close()

	began := time.Now()
	if err := workload.sessions[0].repeat(backlogSize, enqueueOne); err != nil {
		return nil, err
	}
	perSecond := rateSince(began, backlogSize)

	memoryUse, memoryErr := s.proc.memory()
	full, diskErr := s.diskUsage()
	countErr := workload.checkCount(ctx, backlogSize)
	drainErr := workload.drainAndCheck(ctx)
	if err := errors.Join(memoryErr, diskErr, countErr, drainErr); err != nil {
		return nil, err
	}

	// The caller reports the row even if a later reading of the disk usage fails.
	empty, err := s.diskUsage()
	row := []any{s.name, perSecond, memoryUse.RSS, memoryUse.Anon, full.total(), empty.total()}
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
	defrag := exec.CommandContext(ctx, s.proc.cmd.Path, "defrag", s.data)
	if out, err := defrag.CombinedOutput(); err != nil {
		return 0, fmt.Errorf("defrag: %w: %s", err, out)
	}
	return time.Since(began), nil
}

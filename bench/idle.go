package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"time"
)

var idle = scenario{
	name:    "idle",
	title:   "10,000 idle connections, unless -n says otherwise: memory and CPU time",
	servers: "qserver/enqueue,memcached,beanstalkd/50ms,redis/everysec",
	seconds: 10,
	rounds:  1,
	about: `Opens -n connections, sends a get for an empty queue on each, and measures the idle server for -seconds. Then, on qserver
only, all block on -queues queues, and one message is enqueued for each. Target: under 80 MB, waiting under 100 MB.`,
	prepare: func(fs *flag.FlagSet) func(context.Context, *env) error {
		var connections, queues int
		positiveVar(fs, &connections, "n", 10_000, "connections")
		positiveVar(fs, &queues, "queues", 100, "queues that the blocked gets are spread over")

		return func(ctx context.Context, e *env) error {
			caption := fmt.Sprintf("%s connections, watched for %s", count(connections), duration(e.window))
			results := e.table(caption,
				"server", "connections", "RSS", "anonymous", "bytes a connection", "of a core", "aim")

			msg := newMessage(minBody)
			options := loadOptions{layout: manyQueues, queues: queues, queue: "idle", msg: msg, senders: 1}
			return e.withEachServer(ctx, isSingleManaged, func(srv *server) error {
				return srv.idle(ctx, e, results, connections, options)
			})
		}
	},
}

// idle measures the memory and CPU time that inactive connections cost a server. It adds a row to results for the
// server without connections, one with idle connections and, for qserver, one with all of them blocked in a get.
func (s *server) idle(ctx context.Context, e *env, results *table, connections int, options loadOptions) error {
	empty, err := s.proc.memory()
	if err != nil {
		return err
	}

	watch := &idleWatch{env: e, server: s, table: results, connections: connections, emptyRSS: empty.RSS}
	if err := watch.measure(ctx, noConnections, noGoal); err != nil {
		return err
	}

	// The first session is an extra one, which enqueues at the end.
	workload, err := s.openLoad(ctx, connections+1, options)
	if err != nil {
		return err
	}
	defer workload.close()

	// Measure connections that have served a request, not just been accepted.
	if err := workload.warmUpWithEmptyGets(); err != nil {
		return err
	}

	const memoryGoal = "RSS under 80 MB (76.3 MiB) at 10,000" // printed beside the result
	rowLabel := fmt.Sprintf("%s idle", count(connections))
	if err := watch.measure(ctx, rowLabel, memoryGoal); err != nil {
		return err
	}
	if !s.isQserver {
		return nil
	}

	return watch.measureWaiting(ctx, workload)
}

// warmUpWithEmptyGets uses each session once, for a get that must find no message.
func (l *load) warmUpWithEmptyGets() error {
	for _, session := range l.sessions {
		body, _, err := session.Get(session.key(0), l.minGetTimeout)
		if err != nil || body != nil {
			return errors.Join(err, errors.New("an empty server has a message"))
		}
	}
	return nil
}

// noConnections is the state of a server before any connection is opened.
const noConnections = "none"

// An idleWatch measures one server in several states, and adds a row to table for each.
type idleWatch struct {
	env         *env
	server      *server
	table       *table
	connections int
	emptyRSS    size // before any connection was opened
}

// measure lets the server settle, and then adds a row with its CPU and memory usage. connectionState is noConnections
// or a description such as "10,000 idle". memoryTarget is the goal to print beside qserver's result, or noGoal.
func (w *idleWatch) measure(ctx context.Context, connectionState string, memoryTarget any) error {
	srv := w.server
	if err := sleep(ctx, w.env.warmUpTime); err != nil {
		return err
	}

	cpu, err := srv.proc.coreShareDuring(ctx, w.env.window)
	if err != nil {
		return err
	}
	memoryUse, err := srv.proc.memory()
	if err != nil {
		return err
	}

	var bytesPerConnection any // A nil cell stays empty.
	if connectionState != noConnections {
		bytesPerConnection = count(memoryUse.RSS-w.emptyRSS) / count(w.connections)
	}
	if !srv.isQserver {
		memoryTarget = noGoal
	}

	w.table.row(srv.name, connectionState, memoryUse.RSS, memoryUse.Anon, bytesPerConnection, cpu, memoryTarget)
	return nil
}

// coreShareDuring waits for window, and returns the share of a core that the process has used meanwhile.
func (p *process) coreShareDuring(ctx context.Context, window time.Duration) (share, error) {
	before, err := p.cpu()
	if err != nil {
		return 0, err
	}

	if err := sleep(ctx, window); err != nil {
		return 0, err
	}

	after, err := p.cpu()
	if err != nil {
		return 0, err
	}
	return share(float64(after-before) / float64(window)), nil
}

// measureWaiting measures the server while the workload's connections wait for messages, and checks that each then gets
// one.
func (w *idleWatch) measureWaiting(ctx context.Context, workload *load) error {
	connections := w.connections

	// Block each connection in a get.
	getsDone := make(chan error, 1)
	getTimeout := w.env.window + 5*time.Minute // far longer than the measurement
	go func() { getsDone <- workload.awaitOneMessageEach(getTimeout) }()

	// abortGets ends the gets by closing their connections, and returns an error that says how many were served.
	abortGets := func() error {
		workload.close()
		incomplete := fmt.Errorf("%d of %d connections got their message", workload.seen.received(), connections)
		return errors.Join(incomplete, <-getsDone)
	}

	const memoryTarget = "RSS under 100 MB (95.4 MiB) at 10,000" // printed beside the result
	rowLabel := fmt.Sprintf("%s waiting", count(connections))
	if err := w.measure(ctx, rowLabel, memoryTarget); err != nil {
		return errors.Join(err, abortGets())
	}

	// Enqueue a message for each connection.
	if err := workload.sessions[0].repeat(int64(connections), enqueueOne); err != nil {
		return errors.Join(err, abortGets())
	}

	// Wait for the gets to finish. Give up after a second without progress.
	for {
		before := workload.seen.received()
		select {
		case err := <-getsDone:
			return errors.Join(err, workload.drainAndCheck(ctx))
		case <-time.After(time.Second):
		}

		if workload.seen.received() == before {
			return abortGets()
		}
	}
}

// awaitOneMessageEach makes every session but the first block on a queue, and ack the message that it receives.
func (l *load) awaitOneMessageEach(timeout time.Duration) error {
	return inParallel(l.sessions[1:], func(session *session) error {
		queue := int64((session.index - 1) % l.queues)
		key := session.numberedKey(queue)

		id, err := session.get(key, timeout)
		if err == nil && id%int64(l.queues) != queue {
			err = fmt.Errorf("message %d came from queue %s", id, key)
		}
		if err != nil {
			l.close() // This interrupts the other sessions' gets.
			return err
		}

		return session.ack(key)
	})
}

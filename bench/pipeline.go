package main

import (
	"context"
	"flag"
	"fmt"
	"time"
)

var pipeline = scenario{
	name:    "pipeline",
	title:   "fill and drain a backlog of 1,000,000 messages in pipelined batches",
	servers: "qserver/enqueue,redis/always",
	seconds: 1,
	rounds:  5,
	about: `-connections clients enqueue -n messages in one queue. Each sends -batch sets and then reads their responses. They
drain the queue the same way: a batch of gets, then a batch of deletes.`,
	prepare: func(fs *flag.FlagSet) func(context.Context, *env) error {
		p := &pipelineRun{}
		positiveVar(fs, &p.totalMessages, "n", 1_000_000, "messages")
		positiveVar(fs, &p.connections, "connections", 4, "clients")
		positiveVar(fs, &p.batch, "batch", 100, "commands per round trip")
		parsedVar(fs, &p.bytes, "size", "200", "bytes of a body", parseBodySize)
		return p.run
	},
}

// pipelineRun holds the scenario's flags.
type pipelineRun struct{ totalMessages, connections, batch, bytes int }

// run compares how fast the servers fill and drain one queue of p.totalMessages messages, when the clients pipeline
// p.batch commands per round trip.
func (p *pipelineRun) run(ctx context.Context, e *env) error {
	supportsDequeue := func(t target) bool { return t.protocol != "memcached" && t.can("take") }
	servers, err := e.targets(supportsDequeue)
	if err != nil {
		return err
	}

	// Collect the rates of both phases, by server and round.
	fillRates := make([][]rate, len(servers))
	drainRates := make([][]rate, len(servers))
	measureServer := func(serverIndex int, workload *load) error {
		fillRate, drainRate, err := p.measureRound(ctx, workload)
		if err != nil {
			return err
		}

		fillRates[serverIndex] = append(fillRates[serverIndex], fillRate)
		drainRates[serverIndex] = append(drainRates[serverIndex], drainRate)
		return nil
	}

	// Start the servers, and measure them in turn. A load is the set of client connections to one server.
	options := loadOptions{layout: oneQueue, queue: "bench", msg: newMessage(p.bytes)}
	err = e.withLoads(ctx, servers, p.connections, options, func(loads []*load) error {
		return inRounds(e.rounds, loads, measureServer)
	})
	if err != nil {
		return err
	}

	title := fmt.Sprintf("%s messages in batches of %d", count(p.totalMessages), p.batch)
	table := e.newComparison(servers, title)
	table.add("fill", p.bytes, p.connections, fillRates)
	table.add("drain", p.bytes, p.connections, drainRates)
	table.noteBuildSummary(e)
	return nil
}

// measureRound fills and drains the queue once, and returns the messages per second of each phase.
func (p *pipelineRun) measureRound(ctx context.Context, workload *load) (fillRate, drainRate rate, err error) {
	fillStart := time.Now()
	if err := workload.eachSession(p.fill); err != nil {
		return 0, 0, err
	}
	fillRate = rateSince(fillStart, int64(p.totalMessages))

	if err := workload.checkCount(ctx, int64(p.totalMessages)); err != nil {
		return 0, 0, err
	}

	drainStart := time.Now()
	if _, err := takeFirstMessages(workload.sessions); err != nil {
		return 0, 0, err
	}
	if err := workload.eachSession(p.drain); err != nil {
		return 0, 0, err
	}
	drainRate = rateSince(drainStart, int64(p.totalMessages))

	return fillRate, drainRate, workload.checkCount(ctx, 0)
}

// fill stores the session's share of the messages.
func (p *pipelineRun) fill(sess *session) error {
	batchSize := int64(p.batch)
	ownMessages := sess.shareOf(int64(p.totalMessages))

	for left := ownMessages; left > 0; left -= batchSize {
		if err := sess.setMany(min(left, batchSize)); err != nil {
			return err
		}
	}
	return nil
}

// drain makes the session get and ack messages in pipelined batches, until the queue is empty.
func (p *pipelineRun) drain(sess *session) error {
	return sess.drainFrom(sess.key, int64(p.batch))
}

package main

import (
	"context"
	"flag"
	"fmt"
	"time"
)

var noreply = scenario{
	name:    "noreply",
	title:   "a stream of noreply sets on one connection, 500,000 unless -n says otherwise",
	servers: "qserver/never,memcached,memcached/each",
	seconds: 1,
	rounds:  3,
	about: `One connection sends -n noreply sets, then a version command; the time runs until that is answered. Then all messages
are taken, pipelined, which is timed, too. memcached overwrites one key; memcached/each has a key for each message.`,
	prepare: func(fs *flag.FlagSet) func(context.Context, *env) error {
		var messages, bytes int
		positiveVar(fs, &messages, "n", 500_000, "messages")
		parsedVar(fs, &bytes, "size", "200", "bytes of a body", parseBodySize)
		return func(ctx context.Context, e *env) error { return runNoreply(ctx, e, int64(messages), bytes) }
	},
}

// runNoreply compares how fast the servers accept perRound sets with noreply on one connection, and how fast they then
// deliver those messages. bytes is the size of each body.
func runNoreply(ctx context.Context, e *env, perRound int64, bytes int) error {
	servers, err := e.targets(func(t target) bool { return t.can("noreply") })
	if err != nil {
		return err
	}

	// The rates are indexed by server, and then by round.
	enqueueRates := make([][]rate, len(servers))
	dequeueRates := make([][]rate, len(servers))
	measureRound := func(serverIndex int, workload *load) error {
		enqueueRate, dequeueRate, err := workload.noreplyRound(ctx, perRound)
		if err != nil {
			return err
		}

		enqueueRates[serverIndex] = append(enqueueRates[serverIndex], enqueueRate)
		dequeueRates[serverIndex] = append(dequeueRates[serverIndex], dequeueRate)
		return nil
	}

	// Start the servers, and measure them in turn. A load is the set of client connections to one server.
	const connections = 1
	options := loadOptions{queue: "bench", msg: newMessage(bytes)}
	err = e.withLoads(ctx, servers, connections, options, func(loads []*load) error {
		return inRounds(e.rounds, loads, measureRound)
	})
	if err != nil {
		return err
	}

	title := fmt.Sprintf("%s messages on one connection", count(perRound)) // A count prints as "10,000".
	table := e.newComparison(servers, title)
	table.add("noreply set", bytes, connections, enqueueRates)
	table.add("get+delete, pipelined", bytes, connections, dequeueRates)
	table.noteBuildSummary(e)
	return nil
}

// noreplyRound stores perRound messages with noreply, and then drains them. It returns the messages per second of each
// phase.
func (l *load) noreplyRound(ctx context.Context, perRound int64) (setRate, takeRate rate, err error) {
	sess := l.sessions[0]
	setStart := time.Now()
	if err := sess.setNoreply(perRound); err != nil {
		return 0, 0, err
	}
	setRate = rateSince(setStart, perRound)

	// The server may be a real memcached, where repeated sets of a key keep only one value. The drain needs perRound
	// separate messages, so store them now, untimed.
	if l.overwritesOneKey {
		if err := sess.fill(perRound); err != nil {
			return 0, 0, err
		}
	}
	if err := l.checkCount(ctx, perRound); err != nil {
		return 0, 0, err
	}

	drainStart := time.Now()
	if err := sess.drain(); err != nil {
		return 0, 0, err
	}
	return setRate, rateSince(drainStart, perRound), nil
}

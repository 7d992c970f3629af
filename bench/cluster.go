package main

import (
	"context"
	"flag"
	"fmt"
	"time"
)

var cluster = scenario{
	name:    "cluster",
	title:   "a cluster of three servers on the same machine: leadership transfer and failover",
	servers: "3xqserver/enqueue",
	seconds: 5,
	rounds:  50,
	about: `-parts selects the measurements. handover: how long clients get no response during -turns leadership transfers.
failover: the time from killing the leader, -turns times, until the next acknowledged enqueue, for clients of the other nodes.
Every acknowledged message must survive. To measure a cluster's throughput, run scale or flow with -servers 3xqserver/enqueue.`,
	prepare: func(fs *flag.FlagSet) func(context.Context, *env) error {
		var parts []string
		parsedVar(fs, &parts, "parts", "handover,failover", "what to measure", listOf(oneOf("handover", "failover")))

		return func(ctx context.Context, e *env) error {
			isQserverCluster := func(t target) bool { return t.isQserver && t.clustered }
			return e.withEachServer(ctx, isQserverCluster, func(srv *server) error {
				r := &clusterRun{env: e, members: srv.nodes(), msg: newMessage(200)}
				return r.run(ctx, parts)
			})
		}
	},
}

type clusterRun struct {
	*env
	members members
	msg     *message
	figures *table
}

// run measures the given parts of the cluster scenario.
func (r *clusterRun) run(ctx context.Context, parts []string) error {
	measure := map[string]func(context.Context) error{"handover": r.transferLeadership, "failover": r.failover}

	r.figures = r.table(fmt.Sprintf("%v, bodies of 200 bytes", r.members[0]), "what", "figure", "aim")
	for _, part := range parts {
		fmt.Fprintf(r.stderr, "cluster: %s\n", part)
		if err := measure[part](ctx); err != nil {
			return fmt.Errorf("%s: %w", part, err)
		}
	}
	return nil
}

// transferLeadership transfers leadership to the next node in each round, and measures how long a client of each node
// gets no response.
func (r *clusterRun) transferLeadership(ctx context.Context) error {
	gaps := newLatencies()
	err := r.runDisruptionRounds(ctx, "handover", len(r.members), func(leader *server, producers *producerPool) error {
		next := r.members.after(leader)
		return producers.enqueueDuring(ctx, r.members, func() error {
			return producers.timeHandover(ctx, leader, next, gaps)
		})
	})

	r.addLatencyRows(gaps, "leadership transfer: time without responses", "", "under 0.3 s")
	return err
}

// timeHandover transfers leadership to next, and adds each producer's longest time without a response to gaps.
func (c *producerPool) timeHandover(ctx context.Context, leader, next *server, gaps *latencies) error {
	began := time.Now()
	if err := leader.command(ctx, "cluster", "lead", next.clusterAddr); err != nil {
		return err
	}

	// The interruption is over once every client has had a new enqueue acknowledged.
	if _, err := c.awaitAnswers(ctx, time.Now()); err != nil {
		return err
	}

	for _, producer := range c.all {
		gaps.add(producer.longestGap(began))
	}
	return nil
}

// failover measures how long producers cannot enqueue after a crash of the leader. In each round, a producer enqueues
// at each follower while the leader is killed and restarted.
func (r *clusterRun) failover(ctx context.Context) error {
	times := newLatencies()
	failOverOnce := func(leader *server, producers *producerPool) error {
		followers := r.members.without(leader)
		return producers.enqueueDuring(ctx, followers, func() error {
			killedAt := time.Now()
			leader.proc.kill()

			if err := producers.timeRecovery(ctx, killedAt, times); err != nil {
				return err
			}
			return r.rejoin(ctx, leader)
		})
	}

	producerCount := len(r.members) - 1 // one per follower
	err := r.runDisruptionRounds(ctx, "failover", producerCount, failOverOnce)
	r.addLatencyRows(times, "kill -9 of the leader to the next acknowledged enqueue", "under 1.6 s", "at most 2 s")
	return err
}

// timeRecovery waits for each producer's first acknowledged enqueue after a kill, and adds the delay to times.
func (c *producerPool) timeRecovery(ctx context.Context, killedAt time.Time, times *latencies) error {
	answers, err := c.awaitAnswers(ctx, killedAt)
	if err != nil {
		return err
	}

	for _, reply := range answers {
		times.add(reply.acknowledgedAt.Sub(killedAt))
	}
	return nil
}

// rejoin starts a stopped node, and waits until it has caught up with the leader.
func (r *clusterRun) rejoin(ctx context.Context, node *server) error {
	if err := node.launch(ctx, r.env); err != nil {
		return err
	}

	leader, err := r.members.awaitLeader(ctx)
	if err != nil {
		return err
	}
	return node.awaitCatchUp(ctx, leader)
}

// addLatencyRows adds rows for the median, p90 and maximum of times, if there are any. The goals are printed beside
// them.
func (r *clusterRun) addLatencyRows(times *latencies, what string, medianGoal, maxGoal any) {
	samples := times.count()
	if samples <= 0 {
		return
	}

	medianLabel := fmt.Sprintf("%s, median of %v", what, count(samples))
	r.figures.row(medianLabel, duration(times.percentile(50)), medianGoal)
	r.figures.row("the same, p90", duration(times.percentile(90)), noGoal)
	r.figures.row("the same, maximum", duration(times.percentile(100)), maxGoal)
}

// runDisruptionRounds opens the given number of clients for a queue named part. Once per round, it passes them and the
// current leader to `disrupt`, which should disrupt the cluster while they enqueue. Afterwards, it checks that every
// acknowledged message has survived.
func (r *clusterRun) runDisruptionRounds(
	ctx context.Context, part string, producerCount int, disrupt func(leader *server, producers *producerPool) error,
) error {
	leader, err := r.members.awaitLeader(ctx)
	if err != nil {
		return err
	}

	producers, err := leader.openProducers(ctx, producerCount, loadOptions{layout: oneQueue, queue: part, msg: r.msg})
	if err != nil {
		return err
	}
	defer producers.close()

	for round := range r.rounds {
		leader, err := r.members.awaitLeader(ctx)
		if err != nil {
			return fmt.Errorf("turn %d: %w", round+1, err)
		}
		if err := disrupt(leader, producers); err != nil {
			return fmt.Errorf("turn %d: %w", round+1, err)
		}

		const roundsPerProgressLine = 10
		if done := round + 1; done%roundsPerProgressLine == 0 && done < r.rounds {
			fmt.Fprintf(r.stderr, "cluster: %s %d of %d\n", part, done, r.rounds)
		}
	}

	leader, err = r.members.awaitLeader(ctx)
	if err != nil {
		return err
	}
	return producers.drainAndVerify(ctx, leader)
}

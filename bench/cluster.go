package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"slices"
	"time"
)

var cluster = scenario{
	name:    "cluster",
	title:   "a cluster of three servers on the same machine: idle cost, leadership transfer, failover, catch-up",
	servers: "3xqserver/enqueue",
	seconds: 5,
	rounds:  50,
	about: `-parts selects the measurements. idle: each node's CPU time without traffic. handover: how long clients get no response during
-turns leadership transfers. failover: the time from killing the leader, -turns times, until the next acknowledged enqueue, for clients
of the other nodes. retrying: the same on an idle cluster, and then while workers keep failing -jobs jobs, for -seconds before each kill.
catchup: how long a follower needs to get the -n messages that were enqueued while it was stopped, and the
enqueue latency meanwhile. Every acknowledged message must survive. To measure a cluster's throughput, run scale with -servers
qserver/enqueue,3xqserver/enqueue,3xjetstream/always -shared -connections 64,256 -ops set,take.`,
	prepare: func(fs *flag.FlagSet) func(context.Context, *env) error {
		var parts []string
		var missedMessages int
		parsedVar(fs, &parts, "parts", "idle,handover,failover,catchup", "what to measure",
			listOf(oneOf("idle", "handover", "failover", "retrying", "catchup")))
		positiveVar(fs, &missedMessages, "n", 1_000_000, "messages that the follower misses")

		var retries retryOptions
		retryKinds := slices.Sorted(maps.Keys(enqueueOptionByKind))
		parsedVar(fs, &retries.kinds, "retries", "plain,grouped,ordered",
			"kinds of retrying jobs: without groups, in 1,000 groups, or each in an ordered group",
			listOf(oneOf(retryKinds...)))
		positiveVar(fs, &retries.jobs, "jobs", 100_000, "jobs that retry")
		positiveVar(fs, &retries.backoffMS, "backoff-ms", 10_000, "longest random delay of a retry, in milliseconds")

		return func(ctx context.Context, e *env) error {
			isQserverCluster := func(t target) bool { return t.isQserver && t.clustered }
			return e.withEachServer(ctx, isQserverCluster, func(srv *server) error {
				r := &clusterRun{
					env:            e,
					members:        append(members{srv}, srv.otherNodes...),
					missedMessages: int64(missedMessages),
					retries:        retries,
					msg:            newMessage(200),
				}
				return r.run(ctx, parts)
			})
		}
	},
}

type clusterRun struct {
	*env
	members        members
	missedMessages int64 // messages that the stopped follower misses
	retries        retryOptions
	msg            *message
	figures        *table
}

// run measures the parts of the cluster scenario that are named in selected, always in the same order. It drops the
// tables that remain empty from the report.
func (r *clusterRun) run(ctx context.Context, selected []string) error {
	parts := []struct {
		name string
		run  func(context.Context) error
	}{
		{"idle", r.idle},
		{"handover", r.transferLeadership},
		{"failover", r.failover},
		{"retrying", r.retrying},
		{"catchup", r.catchUp},
	}

	r.figures = r.table(fmt.Sprintf("%v, bodies of 200 bytes", r.members[0]), "what", "figure", "aim")
	for _, part := range parts {
		if !slices.Contains(selected, part.name) {
			continue
		}

		fmt.Fprintf(r.stderr, "cluster: %s\n", part.name)
		if err := part.run(ctx); err != nil {
			return fmt.Errorf("%s: %w", part.name, err)
		}
	}

	r.Tables = slices.DeleteFunc(r.Tables, func(t *table) bool { return len(t.Rows) == 0 })
	return nil
}

// idle measures the CPU time of each server while nothing happens.
func (r *clusterRun) idle(ctx context.Context) error {
	leader, err := r.members.awaitLeader(ctx)
	if err != nil {
		return err
	}
	if err := sleep(ctx, r.warmUpTime); err != nil {
		return err
	}

	cpuBefore := make([]time.Duration, len(r.members))
	for i, node := range r.members {
		if cpuBefore[i], err = node.proc.cpu(); err != nil {
			return err
		}
	}

	if err := sleep(ctx, r.window); err != nil {
		return err
	}

	for i, node := range r.members {
		cpuAfter, err := node.proc.cpu()
		if err != nil {
			return err
		}

		role := "a follower"
		if node == leader {
			role = "the leader"
		}
		coreShare := share(float64(cpuAfter-cpuBefore[i]) / float64(r.window))
		r.figures.row("CPU time of "+role+" when idle, share of a core", coreShare, "under 1 %")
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

// failover kills the leader in each round, and reports how long producers then wait for an acknowledged enqueue.
func (r *clusterRun) failover(ctx context.Context) error {
	times, err := r.timeFailovers(ctx, killAtOnce)
	r.addLatencyRows(times, "kill -9 of the leader to the next acknowledged enqueue", "under 1.6 s", "at most 2 s")
	return err
}

// A leaderKiller kills the leader, and returns the time of the signal. It may run other work before and after the kill.
type leaderKiller func(ctx context.Context, leader *server, survivors members) (killedAt time.Time, err error)

// killAtOnce kills the leader without any other work.
func killAtOnce(_ context.Context, leader *server, _ members) (time.Time, error) {
	killedAt := time.Now()
	leader.proc.kill()
	return killedAt, nil
}

// timeFailovers measures how long producers cannot enqueue after a crash of the leader. In each round, a producer
// enqueues at each follower while the leader is killed and restarted. The result holds the times from each kill until
// each producer's next acknowledged enqueue.
func (r *clusterRun) timeFailovers(ctx context.Context, killLeader leaderKiller) (*latencies, error) {
	times := newLatencies()
	failOverOnce := func(leader *server, producers *producerPool) error {
		followers := r.members.without(leader)
		return producers.enqueueDuring(ctx, followers, func() error {
			killedAt, err := killLeader(ctx, leader, followers)
			if err != nil {
				return err
			}

			if err := producers.timeRecovery(ctx, killedAt, times); err != nil {
				return err
			}
			return r.rejoin(ctx, leader)
		})
	}

	producerCount := len(r.members) - 1 // one per follower
	err := r.runDisruptionRounds(ctx, "failover", producerCount, failOverOnce)
	return times, err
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

	return r.verifyAtLeader(ctx, producers)
}

// verifyAtLeader drains the current leader and verifies the producers' messages.
func (r *clusterRun) verifyAtLeader(ctx context.Context, producers *producerPool) error {
	leader, err := r.members.awaitLeader(ctx)
	if err != nil {
		return err
	}
	return producers.drainAndVerify(ctx, leader)
}

// catchUpClients is the number of clients that enqueue while a follower catches up.
const catchUpClients = 8

// catchUp measures how long a follower needs to catch up after it has missed r.missedMessages messages, and how much
// that slows down the producers at the leader. It then promotes the follower, to prove that it has all those messages.
func (r *clusterRun) catchUp(ctx context.Context) error {
	leader, err := r.members.awaitLeader(ctx)
	if err != nil {
		return err
	}

	options := loadOptions{layout: oneQueue, queue: "catchup", msg: r.msg}
	producers, err := leader.openProducers(ctx, catchUpClients, options)
	if err != nil {
		return err
	}
	defer producers.close()

	// One more connection enqueues the messages that the follower misses.
	backlog, err := leader.openLoad(ctx, 1, loadOptions{queue: "backlog", msg: r.msg})
	if err != nil {
		return err
	}
	defer backlog.close()
	follower := r.members.after(leader)

	var result catchUpResult
	serverByProducer := slices.Repeat(members{leader}, catchUpClients) // All of them enqueue at the leader.
	err = producers.enqueueDuring(ctx, serverByProducer, func() (err error) {
		result, err = r.timeCatchUp(ctx, producers, leader, follower, backlog)
		return err
	})
	if err != nil {
		return err
	}
	r.addCatchUpRows(result)

	if err := r.promoteAndCheckBacklog(ctx, follower); err != nil {
		return err
	}

	// The backlog stays on the servers, so the check of the producers' messages must not count it.
	producers.initialCount += r.missedMessages
	return r.verifyAtLeader(ctx, producers)
}

// catchUpResult holds the duration of a catch-up, and the latencies of enqueues before and during it.
type catchUpResult struct {
	took              time.Duration
	before, meanwhile *latencies
}

// timeCatchUp measures the producers first in the undisturbed cluster, and then while the follower fetches a backlog.
func (r *clusterRun) timeCatchUp(
	ctx context.Context, producers *producerPool, leader, follower *server, backlog *load,
) (catchUpResult, error) {
	result := catchUpResult{before: newLatencies(), meanwhile: newLatencies()}
	began := time.Now()
	if err := sleep(ctx, r.window); err != nil {
		return result, err
	}
	producers.collectLatencies(result.before, began)

	// Make the follower fall behind.
	if err := follower.proc.stop(); err != nil {
		return result, err
	}
	if err := backlog.sessions[0].fill(r.missedMessages); err != nil {
		return result, fmt.Errorf("enqueue %v messages while a follower is away: %w", count(r.missedMessages), err)
	}

	restarted := time.Now()
	if err := follower.launch(ctx, r.env); err != nil {
		return result, err
	}
	if err := follower.awaitCatchUp(ctx, leader); err != nil {
		return result, err
	}

	result.took = time.Since(restarted)
	producers.collectLatencies(result.meanwhile, restarted)
	return result, nil
}

// addCatchUpRows adds rows for the duration of a catch-up, and for how much it slowed down enqueues.
func (r *clusterRun) addCatchUpRows(result catchUpResult) {
	before := result.before.percentile(99)
	meanwhile := result.meanwhile.percentile(99)
	slowdown := float64(meanwhile) / float64(before)

	catchUpLabel := fmt.Sprintf("catch-up of a follower that lacks %v messages", count(r.missedMessages))
	r.figures.row(catchUpLabel, duration(result.took), "under 10 s")

	slowdownText := fmt.Sprintf("%v, %.2f x", duration(meanwhile), slowdown)
	r.figures.row("p99 of an enqueue before", duration(before), noGoal)
	r.figures.row("the same while the follower catches up", slowdownText, "1.5 x")
}

// promoteAndCheckBacklog makes the follower the leader, and checks that it has the whole backlog.
func (r *clusterRun) promoteAndCheckBacklog(ctx context.Context, follower *server) error {
	leader, err := r.members.awaitLeader(ctx)
	if err != nil {
		return err
	}

	if err := leader.command(ctx, "cluster", "lead", follower.clusterAddr); err != nil {
		return err
	}
	if _, err := r.members.awaitLeader(ctx); err != nil {
		return err
	}

	got, err := follower.queueItems(ctx, "backlog")
	if err != nil || got != r.missedMessages {
		countErr := fmt.Errorf("the follower counts %d messages of %d after it has caught up", got, r.missedMessages)
		return errors.Join(err, countErr)
	}
	return nil
}

package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"slices"
	"sync"
	"time"
)

var deploy = scenario{
	name:    "deploy",
	title:   "leased jobs through rolling restarts and killed leaders: lost, run twice, dead",
	servers: "qserver/enqueue",
	seconds: 6,
	rounds:  20,
	about: `-workers workers run leased jobs of 0.1 s to -longest, spread log-uniformly, under max_deliveries=1. They ack by receipt, at
another node if the connection fails. Each of -parts has its own servers and is disturbed -turns times, with -seconds of calm per turn.
rolling: three nodes are restarted in turn, and each worker reconnects after its job. single: the same for one server. kill: the leader
of three gets kill -9. The run fails if a job is lost, dead or run twice, unless a killed leader had leased it less than a second earlier.`,
	prepare: func(fs *flag.FlagSet) func(context.Context, *env) error {
		var parts []string
		var options fleetOptions
		parsedVar(fs, &parts, "parts", "rolling,single,kill", "what to run, all at the same time",
			listOf(oneOf("rolling", "single", "kill")))
		positiveVar(fs, &options.workers, "workers", 50, "workers of each part")
		fs.DurationVar(&options.longest, "longest", 30*time.Second, "duration of the longest job")
		fs.DurationVar(&options.lease, "lease", time.Minute, "lease of each job, in whole seconds")

		return func(ctx context.Context, e *env) error {
			leaseOutlastsJobs := options.lease.Truncate(time.Second) > options.longest
			if options.longest < shortestJob || !leaseOutlastsJobs {
				return fmt.Errorf("-longest must be at least %v, and shorter than -lease", shortestJob)
			}

			targets, err := e.targets(func(t target) bool {
				return t.isQserver && !t.clustered && t.externalSpec == ""
			})
			for _, t := range targets {
				err = errors.Join(err, runDeploy(ctx, e, t, parts, options))
			}
			return err
		}
	},
}

// leaseWindow is the age from which the server guarantees that a lease survives a crash.
const leaseWindow = time.Second

// A deployPart is one kind of disturbance, with its own servers and workers.
type deployPart struct {
	name    string
	members members
	kills   []kill
	outcome deployOutcome
}

// A kill is the interval between sending SIGKILL to a leader and its exit.
type kill struct{ signaledAt, exitedAt time.Time }

// runDeploy checks that running jobs survive restarts of the server t, and reports what became of them. names selects
// the parts: "rolling" restarts a cluster node by node, "single" restarts a single server, and "kill" kills a cluster's
// leader. The parts run at the same time, each with its own servers and workers.
func runDeploy(ctx context.Context, e *env, t target, names []string, options fleetOptions) error {
	var targets []target
	for _, name := range names {
		t.clustered = name != "single"
		t.keepsPorts = true
		targets = append(targets, t)
	}

	return e.withServers(ctx, targets, func(servers []*server) error {
		var parts []*deployPart
		for i, srv := range servers {
			nodes := append(members{srv}, srv.otherNodes...)
			parts = append(parts, &deployPart{name: names[i], members: nodes})
		}

		if err := runDeployParts(ctx, e, parts, options); err != nil {
			return err
		}

		return reportDeploy(e, t, parts, options)
	})
}

// runDeployParts runs all parts at the same time, and prints their progress.
func runDeployParts(ctx context.Context, e *env, parts []*deployPart, options fleetOptions) error {
	var printing sync.Mutex
	return inParallel(parts, func(part *deployPart) error {
		progress := func(turn int) {
			printing.Lock()
			defer printing.Unlock()
			fmt.Fprintf(e.stderr, "deploy: %s %d of %d\n", part.name, turn, e.rounds)
		}

		if err := part.run(ctx, e, options, progress); err != nil {
			return fmt.Errorf("%s: %w", part.name, err)
		}
		return nil
	})
}

// reportDeploy adds the table of outcomes. It returns an error if a job was lost, dead or repeated without a cause.
func reportDeploy(e *env, t target, parts []*deployPart, options fleetOptions) (err error) {
	caption := fmt.Sprintf("%v, %d workers, jobs of %v to %v, %d rounds",
		t, options.workers, duration(shortestJob), duration(options.longest), e.rounds)
	results := e.table(caption,
		"part", "jobs", "acked after a reconnect", "lost", "run twice", "dead", "longest wait for a worker")

	for _, part := range parts {
		outcome := &part.outcome
		results.row(part.name, count(outcome.jobs), count(outcome.reconnected),
			count(outcome.lost), count(outcome.repeats), count(outcome.dead), duration(outcome.longestWait))
		if len(outcome.ages) > 0 {
			e.note("%s: the leases of repeated jobs were at most %v old when their leader was killed",
				part.name, slices.Max(outcome.ages))
		}

		failures := outcome.lost + outcome.dead + outcome.unexplained
		if failures > 0 {
			partErr := fmt.Errorf("%s: %d jobs lost, %d dead, %d run twice outside the lease window",
				part.name, outcome.lost, outcome.dead, outcome.unexplained)
			err = errors.Join(err, partErr)
		}
	}
	return err
}

// run restarts or kills the part's servers in each of e.rounds rounds, while a producer and workers use them. It then
// lets the workers empty the queue, and sets p.outcome. It calls progress after every fifth round.
func (p *deployPart) run(ctx context.Context, e *env, options fleetOptions, progress func(turn int)) error {
	// With only one attempt allowed, a restart that wrongly uses up an attempt shows as a dead letter.
	first := p.members[0]
	if err := first.command(ctx, "set", fleetQueue, "max_deliveries=1"); err != nil {
		return err
	}

	clients := startFleet(ctx, p.members, options)
	defer clients.stop()

	for turn := 1; turn <= e.rounds; turn++ {
		if err := p.disturb(ctx, e, clients); err != nil {
			return fmt.Errorf("turn %d: %w", turn, err)
		}
		if turn%5 == 0 {
			progress(turn)
		}
	}

	clients.stopProducing()
	return p.awaitOutcome(ctx, clients)
}

// awaitOutcome waits until the clients have emptied the servers' only queue, and stops them. It then counts the lost,
// repeated and dead jobs in p.outcome.
func (p *deployPart) awaitOutcome(ctx context.Context, clients *fleet) error {
	// A job whose delivery was lost comes back only when its lease lapses.
	deadline := time.Now().Add(clients.lease + clients.longest + time.Minute)

	var queues []struct{ Items, Dead int }
	for {
		page, _, err := getJSON[struct{ Queues []struct{ Items, Dead int } }](ctx, p.members[0], "/api/v1/queues")
		queues = page.Queues
		empty := len(queues) == 0 || queues[0].Items == 0
		if err == nil && empty {
			break
		}

		if time.Now().After(deadline) {
			stopErr := clients.stop()
			return errors.Join(err, stopErr, fmt.Errorf("the workers did not empty the queue: %+v", queues))
		}
		if err := sleep(ctx, 100*time.Millisecond); err != nil {
			return err
		}
	}

	stopErr := clients.stop()
	p.outcome = countOutcomes(clients.jobs, p.kills)
	for _, q := range queues {
		p.outcome.dead += q.Dead
	}
	return stopErr
}

// disturb runs one round: it either kills and restarts the leader, or restarts all servers one after another.
func (p *deployPart) disturb(ctx context.Context, e *env, clients *fleet) error {
	if p.name == "kill" {
		return p.killLeader(ctx, e)
	}

	for _, node := range p.members {
		pause := e.window / time.Duration(len(p.members))
		sleepErr := sleep(ctx, pause)
		stopErr := node.proc.stop()
		if err := errors.Join(sleepErr, stopErr); err != nil {
			return err
		}

		if err := p.startAgain(ctx, e, node); err != nil {
			return err
		}
	}

	clients.generation.Add(1) // Each worker reconnects after its current job.
	return nil
}

// killLeader waits for one window, kills the leader and starts it again.
func (p *deployPart) killLeader(ctx context.Context, e *env) error {
	if err := sleep(ctx, e.window); err != nil {
		return err
	}

	leader, err := p.members.awaitLeader(ctx)
	if err != nil {
		return err
	}

	signaledAt := time.Now()
	leader.proc.kill()
	p.kills = append(p.kills, kill{signaledAt: signaledAt, exitedAt: time.Now()})

	return p.startAgain(ctx, e, leader)
}

// startAgain starts a stopped server and waits until it has caught up with its cluster.
func (p *deployPart) startAgain(ctx context.Context, e *env, node *server) error {
	if err := node.launch(ctx, e); err != nil {
		return err
	}
	if len(p.members) == 1 {
		return nil // A single server has no leader to catch up with.
	}

	leader, err := p.members.awaitLeader(ctx)
	if err != nil {
		return err
	}
	return node.awaitCatchUp(ctx, leader)
}

type deployOutcome struct {
	jobs, reconnected, lost, dead int
	repeats, unexplained          int        // runs after a job's first; those that leaseWindow does not cover
	ages                          []duration // of the leases that were lost to a kill
	longestWait                   time.Duration
}

// countOutcomes counts the jobs that were lost or ran more than once, and finds the longest wait for a worker. kills
// lists when leaders were killed, oldest first.
func countOutcomes(jobs []fleetJob, kills []kill) (outcome deployOutcome) {
	for _, job := range jobs {
		// A job whose enqueue was never acknowledged need not run.
		if !job.stored && len(job.runs) == 0 {
			continue
		}

		outcome.jobs++
		if len(job.runs) == 0 {
			outcome.lost++
			continue
		}

		if job.reconnected {
			outcome.reconnected++
		}
		waitForWorker := job.runs[0].receivedAt.Sub(job.sent)
		outcome.longestWait = max(outcome.longestWait, waitForWorker)

		outcome.addRepeats(job.runs, kills)
	}
	return outcome
}

// addRepeats counts the runs that follow a job's first.
func (o *deployOutcome) addRepeats(runs []jobRun, kills []kill) {
	// A repeat is excused only if the leader was killed while the previous run's lease was younger than
	// leaseWindow. Such a lease is not guaranteed to survive a crash.
	for i, next := range runs[1:] {
		o.repeats++
		previous := runs[i]
		age, killed := leaseAge(previous, next, kills)
		if killed {
			o.ages = append(o.ages, duration(age))
		}

		if !killed || age >= leaseWindow {
			o.unexplained++
		}
	}
}

// leaseAge takes two consecutive runs of a job, and returns how old the first one's lease was when a leader was last
// killed between them. killed is false if none was.
func leaseAge(run, next jobRun, kills []kill) (age time.Duration, killed bool) {
	for _, crash := range kills {
		// The exact moments of a lease and a crash are unknown, so accept any kill that may lie between the leases.
		mayFollowRun := crash.exitedAt.After(run.requestedAt)
		mayPrecedeNext := crash.signaledAt.Before(next.receivedAt)
		if mayFollowRun && mayPrecedeNext {
			age = max(0, crash.signaledAt.Sub(run.receivedAt)) // The lease was at least this old.
			killed = true
		}
	}
	return age, killed
}

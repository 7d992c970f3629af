package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"qserver/bench/soak"
)

var soakScenario = scenario{
	name:    "soak",
	title:   "lost jobs and resource leaks under all queue features and restarts",
	servers: "qserver/enqueue",
	seconds: 1800,
	rounds:  20,
	about: `Needs Linux. For -seconds, three deployments each get -rate jobs a second, and the other queue features in proportion.
steady: a master and a slave that stay up. restarted: a server that restarts -turns times, alternating SIGTERM and kill -9. cluster: three nodes,
of which one stays up; the others take the lead and restart in the same way. The run fails if a job is lost or corrupt, if a result is wrong,
or if memory, descriptors, goroutines or disk usage keep growing after the first third.`,
	prepare: func(fs *flag.FlagSet) func(context.Context, *env) error {
		var rate int
		positiveVar(fs, &rate, "rate", 15, "jobs per second in each deployment")
		return func(ctx context.Context, e *env) error {
			all, err := e.targets(func(t target) bool { return fsyncs(t) && !t.clustered && !t.blocksByDefault })
			for _, t := range all {
				err = errors.Join(err, runSoak(ctx, e, t, rate))
			}
			return err
		}
	},
}

const soakSamples = 90

// A soakResource is something that a server could leak.
type soakResource struct {
	name, metric string // read from /metrics, or measured here
	slack        int64  // the growth that counts as noise
	bytes        bool
}

// soakResources are sampled on the first server of each deployment.
var soakResources = []soakResource{
	{name: "live heap", metric: "go_memstats_heap_alloc_bytes", slack: 1 << 20, bytes: true},
	{name: "anonymous memory", metric: "anon", slack: 8 << 20, bytes: true},
	{name: "descriptors", metric: "process_open_fds", slack: 5},
	{name: "goroutines", metric: "go_goroutines", slack: 5},
	{name: "disk", metric: "disk", slack: 16 << 20, bytes: true},
}

// A soakDeployment is a group of servers with its own workload and results.
type soakDeployment struct {
	name             string
	members          members
	serversToRestart members
	slave            *server            // may be nil
	samples          map[string][]int64 // by metric
	outcome          soak.Outcome
}

// runSoak looks for lost jobs and resource leaks. It runs three deployments of the base server at the same time, each
// with rate jobs per second:
//   - a master and a slave, which both stay up
//   - a standalone server, which keeps restarting
//   - a cluster of three nodes, two of which keep restarting
func runSoak(ctx context.Context, e *env, base target, rate int) error {
	base.keepsPorts = true
	flags := []string{"-pprof", "-memory", soak.Memory, "-allow-flush-all"}

	return e.withServers(ctx, soakTargets(base), func(servers []*server) error {
		master := servers[0]
		standalone := servers[1]
		leader := servers[2]

		host, port, _ := net.SplitHostPort(master.admin)
		slaveFlags := append(flags, "-sid", "2", "-mhost", host, "-mport", port)
		slave, err := base.start(ctx, e, slaveFlags...)
		if err != nil {
			return err
		}

		deployments := []*soakDeployment{
			{name: "steady", members: members{master}, slave: slave},
			{name: "restarted", members: members{standalone}, serversToRestart: members{standalone}},
			{name: "cluster", members: leader.nodes(), serversToRestart: leader.otherNodes},
		}

		runErr := runSoakDeployments(ctx, e, deployments, rate)
		stopErr := slave.stop()

		// In a short run, logs and caches are still filling, so growth is no sign of a leak.
		longEnough := float64(rate)*e.window.Seconds() >= soak.SteadyJobs
		growthErr := reportSoak(e, base, deployments, longEnough)
		return errors.Join(runErr, stopErr, growthErr)
	}, flags...)
}

// soakTargets returns three variants of a server: a master, the server as it is, and a cluster.
func soakTargets(base target) []target {
	master := base
	master.flags = slices.Concat(base.flags, []string{"-sid", "1"})

	clustered := base
	clustered.clustered = true
	// Avoid needless elections, which would change the sampled node's role.
	clustered.flags = slices.Concat(base.flags, []string{"-cluster-timeout", "1s"})
	return []target{master, base, clustered}
}

// runSoakDeployments runs the deployments at the same time, and prints each failure at once.
func runSoakDeployments(ctx context.Context, e *env, deployments []*soakDeployment, rate int) error {
	progress := log.New(e.stderr, "soak: ", 0).Printf
	return inParallel(deployments, func(deployment *soakDeployment) error {
		if err := deployment.run(ctx, e, rate, progress); err != nil {
			progress("%s has failed: %v", deployment.name, err) // the others may run for a long time yet
			return fmt.Errorf("%s: %w", deployment.name, err)
		}
		return nil
	})
}

// run applies the workload for e.window while it samples resources and restarts servers. It then sets d.outcome.
func (d *soakDeployment) run(ctx context.Context, e *env, rate int, progress func(string, ...any)) error {
	work, err := soak.Start(ctx, d.workloadOptions(e.dir, rate))
	if err != nil {
		return err
	}
	defer work.Stop()

	if err := d.sampleAndRestart(ctx, e, work, progress); err != nil {
		return err
	}

	// Check the slave both with the backlog and after it is drained.
	backlogErr := d.checkSlave(ctx)
	d.outcome, err = work.Finish(ctx)
	drainedErr := d.checkSlave(ctx)
	return errors.Join(err, backlogErr, drainedErr)
}

// sampleAndRestart takes soakSamples samples over e.window, each followed by the restarts that are due.
func (d *soakDeployment) sampleAndRestart(
	ctx context.Context, e *env, work *soak.Workload, progress func(string, ...any),
) error {
	d.samples = make(map[string][]int64)
	began := time.Now()

	for sampleNumber := 1; sampleNumber <= soakSamples; sampleNumber++ {
		sampleTime := began.Add(e.window * time.Duration(sampleNumber) / soakSamples)
		if err := sleep(ctx, time.Until(sampleTime)); err != nil {
			return err
		}

		if err := d.sample(ctx); err != nil {
			return err
		}
		if err := d.restartAfterSample(ctx, e, work, sampleNumber); err != nil {
			return err
		}

		// The deployments run side by side, so only the one without restarts prints the progress.
		if len(d.serversToRestart) == 0 && sampleNumber%3 == 0 {
			progress("%v of %v", time.Since(began).Round(time.Second), e.window)
		}
	}
	return nil
}

// restartAfterSample performs the server restarts that are due after a sample of the resource usage. The restarts are
// spread evenly over the samples, which are numbered from 1 to soakSamples.
func (d *soakDeployment) restartAfterSample(ctx context.Context, e *env, work *soak.Workload, sampleNumber int) error {
	if len(d.serversToRestart) == 0 {
		return nil
	}

	totalRestarts := e.rounds
	done := (sampleNumber - 1) * totalRestarts / soakSamples
	due := sampleNumber * totalRestarts / soakSamples
	for restartIndex := done; restartIndex < due; restartIndex++ {
		// Disturb tells the workload that a restart is under way.
		if err := work.Disturb(func() error { return d.restart(ctx, e, restartIndex) }); err != nil {
			return fmt.Errorf("restart %d: %w", restartIndex+1, err)
		}
	}
	return nil
}

// workloadOptions returns the options for this deployment. Backups are written to dir, checked and removed.
func (d *soakDeployment) workloadOptions(dir string, rate int) soak.Options {
	first := d.members[0]
	admin := first.admin
	binary := first.binary
	file := filepath.Join(dir, d.name+".backup")
	backup := func(ctx context.Context) error { return backUpAndCheck(ctx, binary, admin, file) }

	options := soak.Options{Admin: admin, Rate: rate, Restarts: len(d.serversToRestart) > 0, Backup: backup}
	for _, node := range d.members {
		options.Addresses = append(options.Addresses, node.addr)
	}
	return options
}

// backUpAndCheck writes a backup of the server at admin to file, checks it and removes it.
func backUpAndCheck(ctx context.Context, binary, admin, file string) error {
	defer os.Remove(file)

	if out, err := exec.CommandContext(ctx, binary, "backup", file, "-admin", admin).CombinedOutput(); err != nil {
		return fmt.Errorf("qserver backup: %w: %s", err, out)
	}

	if out, err := exec.CommandContext(ctx, binary, "check", file).CombinedOutput(); err != nil {
		return fmt.Errorf("%w: qserver check: %w: %s", soak.ErrCorrupt, err, out)
	}
	return nil
}

// checkSlave waits until the slave has had as many messages as its master in each queue.
func (d *soakDeployment) checkSlave(ctx context.Context) error {
	if d.slave == nil {
		return nil
	}

	page, _, listErr := getJSON[queuesPage](ctx, d.members[0], "/api/v1/queues")
	for _, q := range page.Queues { // After an error, these are the queues that could be decoded, if any.
		if err := d.awaitSameCount(ctx, q.Name); err != nil {
			return err
		}
	}
	return listErr
}

// awaitSameCount waits until the slave and its master report the same number of messages in a queue.
func (d *soakDeployment) awaitSameCount(ctx context.Context, queue string) error {
	var lastResult string
	countsMatch := func() bool {
		want, masterErr := d.members[0].queueItems(ctx, queue)
		got, slaveErr := d.slave.queueItems(ctx, queue)
		err := errors.Join(masterErr, slaveErr)
		lastResult = fmt.Sprintf("%d messages instead of %d in %s, error %v", got, want, queue, err)
		return err == nil && got == want
	}

	if err := eventually(ctx, "the slave has its master's count", countsMatch); err != nil {
		return fmt.Errorf("%w: %s", err, lastResult)
	}
	return nil
}

// restart restarts one server. In a cluster, it first makes that node the leader. Afterwards it returns leadership to
// the first node, so that this is always sampled in the same role.
func (d *soakDeployment) restart(ctx context.Context, e *env, restartIndex int) error {
	// Each server in turn is restarted twice: first with SIGTERM, and then with SIGKILL.
	node := d.serversToRestart[(restartIndex/2)%len(d.serversToRestart)]
	useSIGKILL := restartIndex%2 == 1

	if err := d.transferLeadershipTo(ctx, node); err != nil {
		return err
	}

	if node.proc.exited() {
		return fmt.Errorf("the server has exited: %s", node.proc.logTail())
	}
	if err := node.restart(ctx, e, useSIGKILL); err != nil {
		return err
	}

	return d.transferLeadershipTo(ctx, d.members[0])
}

// transferLeadershipTo transfers leadership to node and waits until it leads. It does nothing for a single server.
func (d *soakDeployment) transferLeadershipTo(ctx context.Context, node *server) (err error) {
	if len(d.members) == 1 {
		return nil
	}

	timeoutErr := eventually(ctx, "the leadership is transferred", func() bool {
		var leader *server
		leader, err = d.members.awaitLeader(ctx)
		if err != nil {
			return false
		}
		if leader == node {
			return true
		}

		err = leader.command(ctx, "cluster", "lead", node.clusterAddr)
		return false // The next attempt checks whether the transfer worked.
	})
	return errors.Join(timeoutErr, err)
}

// sample appends the first server's current use of each of soakResources, such as its heap and goroutines, to
// d.samples.
func (d *soakDeployment) sample(ctx context.Context) error {
	text, err := d.members[0].soakMetrics(ctx)
	if err != nil {
		return err
	}

	for _, resource := range soakResources {
		value, err := resource.valueIn(text)
		if err != nil {
			return fmt.Errorf("metric %s: %w", resource.metric, err)
		}
		d.samples[resource.metric] = append(d.samples[resource.metric], int64(value))
	}
	return nil
}

// soakMetrics returns the server's /metrics, followed by the metrics "anon" and "disk" for its memory and disk usage.
func (s *server) soakMetrics(ctx context.Context) (string, error) {
	_, gcErr := s.http(ctx, http.MethodGet, "/debug/pprof/heap?gc=1") // so that the heap holds only live objects
	metrics, metricsErr := s.http(ctx, http.MethodGet, "/metrics")
	memory, memoryErr := s.proc.memory()
	disk, diskErr := s.diskUsage()
	if err := errors.Join(gcErr, metricsErr, memoryErr, diskErr); err != nil {
		return "", err
	}

	return fmt.Sprintf("%s\nanon %d\ndisk %d\n", metrics, int64(memory.Anon), int64(disk.total())), nil
}

// valueIn parses the resource's line of metrics, such as "go_goroutines 42".
func (r soakResource) valueIn(metrics string) (float64, error) {
	_, rest, _ := strings.Cut(metrics, "\n"+r.metric+" ")
	line, _, _ := strings.Cut(rest, "\n")
	return strconv.ParseFloat(line, 64)
}

// reportSoak adds tables of each deployment's job counts, resource usage and used features. judged says that the run
// was long enough to show leaks. In that case, it returns an error for each resource that keeps growing.
func reportSoak(e *env, t target, deployments []*soakDeployment, judged bool) error {
	columns := []string{"count"}
	for _, deployment := range deployments {
		columns = append(columns, deployment.name)
	}

	work := e.table(fmt.Sprintf("%v, %v, %d restarts", t, e.window, e.rounds), columns...)
	addOutcomeRow(work, deployments, "acknowledged jobs", func(o soak.Outcome) int { return o.Acknowledged })
	addOutcomeRow(work, deployments, "lost", func(o soak.Outcome) int { return o.Lost })
	addOutcomeRow(work, deployments, "corrupt", func(o soak.Outcome) int { return o.Corrupt })
	addOutcomeRow(work, deployments, "run twice", func(o soak.Outcome) int { return o.Repeated })
	addOutcomeRow(work, deployments, "out of order", func(o soak.Outcome) int { return o.Misordered })
	addOutcomeRow(work, deployments, "wrong results", func(o soak.Outcome) int { return o.Wrong })

	growthErr := reportResourceTrends(e, deployments, judged)

	features := e.table("Features used", columns...)
	for _, feature := range soak.Features {
		addOutcomeRow(features, deployments, string(feature), func(o soak.Outcome) int { return o.Used[feature] })
	}

	if !judged {
		e.note("the limits do not apply: with fewer than %v jobs, the servers are still warming up",
			count(soak.SteadyJobs))
	}
	return growthErr
}

// addOutcomeRow adds a row to t with one count for each deployment.
func addOutcomeRow(t *table, deployments []*soakDeployment, name string, value func(soak.Outcome) int) {
	cells := []any{name}
	for _, deployment := range deployments {
		cells = append(cells, count(value(deployment.outcome)))
	}
	t.row(cells...)
}

// reportResourceTrends adds the table of resources. If judged is set, it returns an error for each that keeps growing, and
// for each deployment that ran too few jobs.
func reportResourceTrends(e *env, deployments []*soakDeployment, judged bool) (err error) {
	resources := e.table("Median in each third of the run", "deployment", "resource", "first", "second", "last", "limit")
	for _, deployment := range deployments {
		growthErr := deployment.addTrendRows(resources)
		if judged {
			err = errors.Join(err, growthErr, deployment.checkEnoughJobs())
		}
	}
	return err
}

// addTrendRows adds a row to t for each resource that has a trend, and returns an error for each that keeps growing.
func (d *soakDeployment) addTrendRows(t *table) (err error) {
	for _, resource := range soakResources {
		trend, ok := d.trendOf(resource)
		if !ok {
			continue
		}

		// There is one median for each third of the run.
		first := resource.cell(trend.Medians[0])
		second := resource.cell(trend.Medians[1])
		last := resource.cell(trend.Medians[2])
		t.row(d.name, resource.name, first, second, last, resource.cell(trend.Limit))

		if !trend.Flat() {
			err = errors.Join(err, fmt.Errorf("%s: %s grows from %v to %v", d.name, resource.name, second, last))
		}
	}
	return err
}

// trendOf returns the trend of a resource, or false if its samples cannot show one.
func (d *soakDeployment) trendOf(resource soakResource) (soak.Trend, bool) {
	incomplete := len(d.samples[resource.metric]) < soakSamples
	resetByRestarts := d.name == "restarted" && resource.metric != "disk"
	if incomplete || resetByRestarts {
		return soak.Trend{}, false
	}

	// Disk usage rises and falls, so its limit is based on an earlier peak instead of a median.
	cyclic := resource.metric == "disk"
	return soak.TrendOf(d.samples[resource.metric], resource.slack, cyclic), true
}

// cell returns an amount of the resource as a table cell in its unit.
func (r soakResource) cell(amount int64) any {
	if r.bytes {
		return size(amount)
	}
	return count(amount)
}

// checkEnoughJobs returns an error if the deployment ran jobs, but too few to show leaks.
func (d *soakDeployment) checkEnoughJobs() error {
	// Each job of the main producer uses exactly one of these three features, so their sum counts its jobs.
	used := d.outcome.Used
	jobCount := used[soak.Priorities] + used[soak.Delays] + used[soak.Duplicates]
	if jobCount > 0 && jobCount < soak.SteadyJobs {
		return fmt.Errorf("%s: %d jobs are too few to judge leaks: the machine did not keep up with -rate",
			d.name, jobCount)
	}
	return nil
}

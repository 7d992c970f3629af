package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"slices"
	"time"
)

var commit = scenario{
	name:              "commit",
	title:             "durable enqueues by connections and fsync time, as ratios to Redis",
	servers:           "qserver/enqueue,redis/always",
	seconds:           0.2,
	rounds:            9,
	defaultFsyncDelay: 2 * time.Millisecond,
	about: `Each connection enqueues 200 bytes as fast as the server responds: with -local connections on the disk as it is, and with -slow
connections when -fsync-delay is added to every fsync, as on network block storage. Ratios are to -against, by default the last
server. For a cluster against another build: -servers 3xqserver/enqueue -before PATH -local= -slow 8.`,
	prepare: func(fs *flag.FlagSet) func(context.Context, *env) error {
		var local, slow []int
		parsedVar(fs, &local, "local", "8,64", "numbers of connections without a delay; empty: none", listOf(positive))
		parsedVar(fs, &slow, "slow", "2,8,64", "numbers of connections with -fsync-delay; empty: none", listOf(positive))
		linkDelay := fs.Duration("link-delay", 0,
			"`time` added to each round trip between the nodes of qserver, Redis or Valkey; needs unshare -n")

		return func(ctx context.Context, e *env) error {
			e.linkDelay = *linkDelay
			return runCommit(ctx, e, local, slow)
		}
	},
}

// runCommit compares the servers' rates of durable enqueues. local lists the numbers of connections to measure on the
// disk as it is, and slow those to measure with -fsync-delay added to every fsync.
func runCommit(ctx context.Context, e *env, local, slow []int) error {
	if e.fsyncDelay == 0 { // both lists are then for the same disk
		slow = slices.DeleteFunc(slow, func(connections int) bool { return slices.Contains(local, connections) })
	}

	if len(local) == 0 && len(slow) == 0 {
		return errors.New("nothing to measure: expected a number of connections in -local or -slow")
	}
	if len(slow) > 0 {
		if err := e.checkFsyncDelay(); err != nil {
			return err
		}
	}

	targets, err := e.targets(nil)
	if err != nil {
		return err
	}

	tables, err := newCommitTables(e, targets)
	if err != nil {
		return err
	}

	if e.linkDelay > 0 {
		linkCtx, closeLink := context.WithCancel(ctx)
		defer closeLink()

		link, err := startNodeLink(linkCtx, e.linkDelay)
		if err != nil {
			return err
		}
		defer func() { e.note("the link's median delay was %v each way", duration(link.delays.percentile(50))) }()
	}

	slowDelay := e.fsyncDelay // measureDisk overwrites it
	if err := tables.measureDisk(ctx, e, 0, local); err != nil {
		return err
	}
	return tables.measureDisk(ctx, e, slowDelay, slow)
}

// commitTargetRatios are the targets for the ratio of one server to another, by connections and disk.
var commitTargetRatios = map[[2]string]map[string]string{
	{"qserver/enqueue", "redis/always"}:                       {"8 local": "1.3", "64 local": "1.15", "2 +2ms": "1.6", "8 +2ms": "1.6", "64 +2ms": "1.25"},
	{"3xqserver/enqueue", beforePrefix + "3xqserver/enqueue"}: {"8 +2ms": "1.4 (against d15a7e8)"},
}

// diskName returns the report's label for a disk with delay added to each fsync, such as "+2ms", or "local" for none.
func diskName(delay time.Duration) string {
	if delay == 0 {
		return "local"
	}
	return "+" + delay.String()
}

// commitTables have a row for each number of connections and disk, and a column for each server.
type commitTables struct {
	servers        []target
	referenceIndex int // of the server that the others are compared with
	linkDelay      time.Duration
	ratios, rates  *table
}

// newCommitTables adds two empty tables to the report: the servers' ratios to a reference server, and their enqueue
// rates. The reference is the server named by -against, or else the last of targets.
func newCommitTables(e *env, targets []target) (*commitTables, error) {
	var names []string
	for _, t := range targets {
		names = append(names, t.name)
	}

	referenceName := cmp.Or(e.against, names[len(names)-1])
	referenceIndex := slices.Index(names, referenceName)
	if referenceIndex < 0 {
		return nil, fmt.Errorf("-against %s: expected one of %q", e.against, names)
	}

	workloadColumns := []string{"connections", "disk"}
	ratioColumns := slices.Concat(workloadColumns, names[:referenceIndex], names[referenceIndex+1:], []string{"aim"})
	ratioCaption := fmt.Sprintf("enqueues of 200 bytes, as a ratio to %s in %d rounds", referenceName, e.rounds)

	columns := slices.Concat(workloadColumns, names)
	if e.linkDelay > 0 {
		columns = append(columns, "limit of one fsync and one round trip")
	}

	return &commitTables{
		linkDelay:      e.linkDelay,
		servers:        targets,
		referenceIndex: referenceIndex,
		ratios:         e.table(ratioCaption, ratioColumns...),
		rates:          e.table("enqueues per second", columns...),
	}, nil
}

// measureDisk sets e.fsyncDelay, which new servers get, and measures each number of connections with it.
func (c *commitTables) measureDisk(ctx context.Context, e *env, delay time.Duration, connections []int) error {
	e.fsyncDelay = delay
	for _, connectionCount := range connections {
		if err := c.measure(ctx, e, connectionCount); err != nil {
			return fmt.Errorf("%d connections, %s disk: %w", connectionCount, diskName(delay), err)
		}
	}
	return nil
}

// measure starts the servers, measures their enqueue rates with the given number of connections, and adds a row to
// each table.
func (c *commitTables) measure(ctx context.Context, e *env, connections int) error {
	ratesByServer := make([][]rate, len(c.servers))
	options := loadOptions{queue: "bench", msg: newMessage(200)}

	err := e.withLoads(ctx, c.servers, connections, options, func(loads []*load) error {
		return inRounds(e.rounds, loads, func(i int, workload *load) error {
			perSecond, _, err := workload.runClosedLoop(ctx, e, workload.sessions, enqueueOne)
			ratesByServer[i] = append(ratesByServer[i], perSecond)
			return err
		})
	})
	if err != nil {
		return err
	}

	c.add(connections, e.fsyncDelay, ratesByServer)
	return nil
}

// add reports one workload: a row of each server's median rate, and a row of their ratios to the reference server.
// ratesByServer[i] holds the rates of c.servers[i], by round.
func (c *commitTables) add(connections int, fsyncDelay time.Duration, ratesByServer [][]rate) {
	disk := diskName(fsyncDelay)
	workload := fmt.Sprint(connections, " ", disk) // such as "8 local"
	referenceName := c.servers[c.referenceIndex].name
	referenceRates := ratesByServer[c.referenceIndex]

	rateRow := []any{count(connections), disk}
	ratioRow := []any{count(connections), disk}
	var targetRatio any // A nil cell stays empty.
	for i, rates := range ratesByServer {
		rateRow = append(rateRow, spreadOf(rates).Median)
		if i != c.referenceIndex {
			ratioRow = append(ratioRow, ratios(rates, referenceRates))
		}

		serverPair := [2]string{c.servers[i].name, referenceName}
		if text := commitTargetRatios[serverPair][workload]; text != "" {
			targetRatio = text
		}
	}

	if c.linkDelay > 0 {
		rateRow = append(rateRow, rate(float64(connections)/(fsyncDelay+c.linkDelay).Seconds()))
	}

	c.ratios.row(append(ratioRow, targetRatio)...)
	c.rates.row(rateRow...)
}

package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"hash/crc64"
	"log"
	"math/rand/v2"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"qserver/bench/loopfs"
	"qserver/bench/tally"
)

var powercut = scenario{
	name:  "powercut",
	title: "acknowledged enqueues that are lost in a power cut",
	servers: "qserver/enqueue,3xqserver/enqueue,qserver/always,qserver/never,redis/default,redis/everysec,redis/always," +
		"beanstalkd/default,beanstalkd/50ms,beanstalkd/each,jetstream/default,jetstream/always",
	seconds: 2,
	rounds:  10,
	about: `Needs Linux, root, e2fsprogs and xfsprogs. Each server runs on its own loop-mounted ext4, which is shut down -turns times
after up to -seconds of load. The server restarts, and every acknowledged enqueue is looked for. The first single qserver that fsyncs
also runs the other -parts. qserver's load includes message groups and job keys. The run fails if such a qserver loses a message, the
order of a group or the last version of a key, or if the control, qserver/never, loses no message.`,
	prepare: func(fs *flag.FlagSet) func(context.Context, *env) error {
		var parts []string
		var parallel int
		validParts := append(slices.Clone(cutWorkloadNames), "crowd")
		parsedVar(fs, &parts, "parts", strings.Join(cutWorkloadNames, ","),
			"when to cut; crowd is no default, because it needs a fast disk and idle cores",
			listOf(oneOf(validParts...)))
		positiveVar(fs, &parallel, "parallel", 8, "cuts that run at the same time")
		seed := fs.Uint64("seed", 0, "determines the moments of the cuts; random if 0")

		return func(ctx context.Context, e *env) error {
			if err := loopfs.Available(); err != nil {
				return err
			}

			if *seed == 0 {
				*seed = 1 + rand.Uint64N(1e9)
				e.Command += " -seed=" + strconv.FormatUint(*seed, 10)
			}
			fmt.Fprintln(e.stderr, "powercut: seed", *seed)
			return runPowercut(ctx, e, parts, parallel, *seed)
		}
	},
}

// cutControl must lose messages. Otherwise the cuts discard nothing, and a case without losses proves nothing.
const cutControl = "qserver/never"

// extraCuts bounds the cuts that a case adds while it is inconclusive.
const extraCuts = 20

// A cutCase is one server with one kind of cut, and the sum of its outcomes.
type cutCase struct {
	target
	workload string

	tally.Counts
	groupCounts        groupCounts
	cuts, cutsWithLoss int
	cutsDuringActivity int     // cuts that interrupted the workload's activity
	failures           []error // of restarts, and of the workload's check
}

func (c *cutCase) String() string { return c.name + ", " + c.workload }

// hasActivity reports whether the power cuts are meant to interrupt specific work, such as a checkpoint.
func (c *cutCase) hasActivity() bool { return cutWorkloads[c.workload].hasActivity }

// hasGroups reports whether the case's load includes message groups and job keys.
func (c *cutCase) hasGroups() bool { return c.isQserver && !cutWorkloads[c.workload].noLoad }

// fsyncs reports whether t is a qserver that guarantees to keep every acknowledged enqueue.
func fsyncs(t target) bool {
	hasDurableMode := strings.HasSuffix(t.name, "/enqueue") || strings.HasSuffix(t.name, "/always")
	return t.isQserver && hasDurableMode
}

// inconclusive returns why the power cuts so far prove nothing about the server, or nil if they are a valid test.
func (c *cutCase) inconclusive() error {
	mustTestGroupsAndKeys := c.hasGroups() && fsyncs(c.target) && c.Acknowledged > 0
	missedGroupsOrKeys := c.groupCounts.ordered == 0 || c.groupCounts.keyChanges == 0

	switch {
	case c.name == cutControl && c.Lost == 0: // The control server never fsyncs, so it must lose messages.
		return errors.New("the control lost nothing, so the cuts do not discard unsynced writes")
	case c.hasActivity() && c.cutsDuringActivity == 0: // The cuts were meant to interrupt, say, a checkpoint.
		return errors.New("no cut fell inside the activity")
	case mustTestGroupsAndKeys && missedGroupsOrKeys:
		return errors.New("the server acknowledged messages, but no ordered ones or no job keys")
	}
	return nil
}

// verdict returns an error if the case fails the run. The results of peers are only reported.
func (c *cutCase) verdict() error {
	if !c.isQserver {
		return nil
	}

	err := errors.Join(c.inconclusive(), errors.Join(c.failures...))

	// A server that does not fsync may lose changes, but must never corrupt a message.
	durable := fsyncs(c.target)
	lostDespiteFsync := c.Lost > 0 && durable
	if c.Corrupt > 0 || lostDespiteFsync {
		lossErr := fmt.Errorf("%d acknowledged messages are lost, and %d delivered ones are corrupt", c.Lost, c.Corrupt)
		err = errors.Join(err, lossErr)
	}

	groups := c.groupCounts
	if durable && groups.misordered+groups.wrongKeys > 0 {
		groupErr := fmt.Errorf("%d deliveries are out of order, and %d job keys are wrong",
			groups.misordered, groups.wrongKeys)
		err = errors.Join(err, groupErr)
	}

	if err != nil {
		return fmt.Errorf("%v: %w", c, err)
	}
	return nil
}

// cutCases pairs servers with workloads, which say what a server is doing when its power is cut. The first standalone
// qserver that fsyncs gets all the given workloads. The other servers get only the basic one, if it is among them.
func cutCases(servers []target, workloads []string) (cases []*cutCase, err error) {
	const basicWorkload = "load" // ordinary traffic, which every server supports

	firstDurable := slices.IndexFunc(servers, func(t target) bool { return fsyncs(t) && !t.clustered })
	if firstDurable < 0 && !slices.Contains(workloads, basicWorkload) {
		return nil, errors.New("these -parts need qserver/enqueue or qserver/always in -servers")
	}

	for i, t := range servers {
		for _, workload := range workloads {
			if i == firstDurable || workload == basicWorkload {
				cases = append(cases, &cutCase{target: t, workload: workload})
			}
		}
	}

	// Always include the control, a server that never fsyncs. Its losses prove that the cuts discard unsynced writes.
	hasControl := slices.ContainsFunc(cases, func(testCase *cutCase) bool { return testCase.name == cutControl })
	if !hasControl {
		control, _ := parseServer(cutControl)
		cases = append(cases, &cutCase{target: control, workload: basicWorkload})
	}
	return cases, nil
}

var natsWithoutSyncInterval = regexp.MustCompile(`v2\.\d\.`)

// runPowercut simulates power cuts, and reports how many acknowledged messages each server loses. workloads names what
// the servers are doing at the cut, such as "checkpoint". A case is one server with one workload, and up to parallel
// cases are cut at once. It fails if a qserver breaks its guarantees, or if its cuts prove nothing.
func runPowercut(ctx context.Context, e *env, workloads []string, parallel int, seed uint64) error {
	targets, err := e.targets(e.canCutPower)
	if err != nil {
		return err
	}
	cases, err := cutCases(targets, workloads)
	if err != nil {
		return err
	}

	if _, err := e.qserver(ctx); err != nil { // Build it before the cases run concurrently.
		return err
	}

	// Report the finished cuts even if an error has canceled the rest.
	err = runCutCases(ctx, e, cases, parallel, seed)
	reportCuts(e, cases)
	if err != nil {
		return err
	}

	var verdicts []error
	for _, testCase := range cases {
		verdicts = append(verdicts, testCase.verdict())
	}
	return errors.Join(verdicts...)
}

// runCutCases simulates repeated power cuts for each case, which is one server with one workload. At most `parallel`
// cuts run at once. The first error cancels the rest.
func runCutCases(ctx context.Context, e *env, cases []*cutCase, parallel int, seed uint64) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	cutsWanted := e.rounds
	progress := log.New(e.stderr, "powercut: ", 0)
	slots := make(chan struct{}, parallel)

	inParallel(cases, func(testCase *cutCase) error {
		random := testCase.newRandom(seed)
		for ctx.Err() == nil && testCase.needsCut(cutsWanted) {
			slots <- struct{}{}
			err := testCase.cut(ctx, e, random)
			<-slots
			if err != nil {
				cancel(fmt.Errorf("%v, cut %d: %w", testCase, testCase.cuts+1, err))
				break
			}

			const cutsPerProgressLine = 5
			if testCase.cuts%cutsPerProgressLine == 0 || testCase.cuts == cutsWanted {
				progress.Printf("%v: %d of %d cuts, %d messages lost",
					testCase, testCase.cuts, cutsWanted, testCase.Lost)
			}
		}
		return nil
	})
	return context.Cause(ctx)
}

// newRandom returns the case's own generator, so that its random choices do not depend on the other cases.
func (c *cutCase) newRandom(seed uint64) *rand.Rand {
	crcTable := crc64.MakeTable(crc64.ISO)
	nameHash := crc64.Checksum([]byte(c.String()), crcTable)
	return rand.New(rand.NewPCG(seed, nameHash))
}

// canCutPower reports whether a server can be tested with power cuts. It adds a note if a competitor's program is
// missing or too old.
func (e *env) canCutPower(t target) bool {
	if t.isQserver {
		return !t.blocksByDefault // In Kyoto Tycoon mode, each get on an empty queue would block.
	}
	if t.externalSpec != "" {
		return false // It was started elsewhere, so its disk is out of reach.
	}
	if !isQueue(t) {
		return false
	}

	version := peerVersion(t.protocol)
	needsSyncInterval := t.protocol == "jetstream" && t.name != "jetstream/default"
	if needsSyncInterval && natsWithoutSyncInterval.MatchString(version) {
		e.note("sync_interval needs nats-server 2.10 or later")
		return false
	}
	if version == "" {
		e.note("%s is not installed", programs[t.protocol].path)
		return false
	}

	return !t.clustered
}

// needsCut reports whether the case lacks some of the wanted cuts, or is inconclusive and has extra cuts left.
func (c *cutCase) needsCut(wanted int) bool {
	if c.cuts < wanted {
		return true
	}

	hasExtraCutsLeft := c.cuts < wanted+extraCuts
	return c.inconclusive() != nil && hasExtraCutsLeft
}

// reportCuts adds two tables with the outcome of the power cuts: one of lost and corrupt messages, and one of ordered
// groups and job keys.
func reportCuts(e *env, cases []*cutCase) {
	table := e.table("Acknowledged enqueues after power cuts",
		"server", "part",
		"cuts", "inside",
		"acknowledged", "lost",
		"cuts with a loss", "oldest loss",
		"corrupt", "failed recoveries")
	for _, testCase := range cases {
		var cutsDuringActivity, oldestLoss any // A nil cell stays empty.

		if testCase.hasActivity() { // such as a checkpoint, which the cuts should interrupt
			cutsDuringActivity = count(testCase.cutsDuringActivity)
		}
		if testCase.Lost > 0 {
			oldestLoss = duration(testCase.OldestLoss)
		}

		table.row(
			testCase.name, testCase.workload,
			count(testCase.cuts), cutsDuringActivity,
			count(testCase.Acknowledged), count(testCase.Lost),
			count(testCase.cutsWithLoss), oldestLoss,
			count(testCase.Corrupt), count(len(testCase.failures)))

		// A failed recovery of qserver fails the whole run. That of another server only gets a note.
		if len(testCase.failures) > 0 && !testCase.isQserver {
			words := strings.Fields(testCase.failures[0].Error())
			oneLine := strings.Join(words, " ")
			e.note("%s: first failed recovery, whose messages are not counted: %s", testCase.name, oneLine)
		}
	}

	// A job key is wrong if its job was lost, or has a version that it cannot have after the acknowledged changes.
	groupTable := e.table("Ordered groups and job keys after the same cuts", "server", "part",
		"ordered deliveries", "out of order", "key changes", "wrong keys")
	for _, testCase := range cases {
		if testCase.hasGroups() {
			groups := testCase.groupCounts
			groupTable.row(testCase.name, testCase.workload,
				count(groups.ordered), count(groups.misordered), count(groups.keyChanges), count(groups.wrongKeys))
		}
	}
}

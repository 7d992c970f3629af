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
	turns:   10,
	about: `Needs Linux, root, e2fsprogs and xfsprogs. Each server runs on its own loop-mounted ext4, which is shut down -turns times
after up to -seconds of load. The server restarts, and every acknowledged enqueue is looked for. The first single qserver that fsyncs
also runs the other -parts. qserver's load includes message groups and job keys. The run fails if such a qserver loses a message, the
order of a group or the last version of a key, or if the control, qserver/never, loses no message.`,
	prepare: func(fs *flag.FlagSet) func(context.Context, *env) error {
		var parts []string
		var parallel int
		parsedVar(fs, &parts, "parts", strings.Join(cutPartNames, ","), "when to cut; crowd is no default, because it needs a fast disk and idle cores",
			listOf(oneOf(append(slices.Clone(cutPartNames), "crowd")...)))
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

// cutControl must lose messages. Otherwise the cuts discard nothing, and a row without losses proves nothing.
const cutControl = "qserver/never"

// extraCuts bounds the cuts that a row adds while it is inconclusive.
const extraCuts = 20

// A cutRow is one server with one kind of cut, and the sum of its outcomes.
type cutRow struct {
	target
	part string

	tally.Counts
	groups      groupCounts
	cuts, lossy int
	inside      int     // cuts that interrupted the part's activity
	failures    []error // of restarts, and of the part's check
}

func (r *cutRow) String() string { return r.name + ", " + r.part }

func (r *cutRow) hasActivity() bool { return cutParts[r.part].hasActivity }

func (r *cutRow) hasGroups() bool { return r.isQserver && !cutParts[r.part].oldFormat }

// fsyncs reports whether t is a qserver that guarantees to keep every acknowledged enqueue.
func fsyncs(t target) bool {
	return t.isQserver && (strings.HasSuffix(t.name, "/enqueue") || strings.HasSuffix(t.name, "/always"))
}

// inconclusive returns why the row's cuts prove nothing so far, or nil.
func (r *cutRow) inconclusive() error {
	switch {
	case r.name == cutControl && r.Lost == 0:
		return errors.New("the control lost nothing, so the cuts do not discard unsynced writes")
	case r.hasActivity() && r.inside == 0:
		return errors.New("no cut fell inside the activity")
	case r.hasGroups() && fsyncs(r.target) && r.Acknowledged > 0 && min(r.groups.ordered, r.groups.keyChanges) == 0:
		return errors.New("the server acknowledged messages, but no ordered ones or no job keys")
	}
	return nil
}

// verdict returns an error if the row fails the run. The results of peers are only reported.
func (r *cutRow) verdict() error {
	if !r.isQserver {
		return nil
	}
	err := errors.Join(r.inconclusive(), errors.Join(r.failures...))
	if r.Corrupt > 0 || (r.Lost > 0 && fsyncs(r.target)) {
		err = errors.Join(err, fmt.Errorf("%d acknowledged messages are lost, and %d delivered ones are corrupt", r.Lost, r.Corrupt))
	}
	if g := r.groups; g.misordered+g.wrongKeys > 0 && fsyncs(r.target) {
		err = errors.Join(err, fmt.Errorf("%d deliveries are out of order, and %d job keys are wrong", g.misordered, g.wrongKeys))
	}
	if err != nil {
		return fmt.Errorf("%v: %w", r, err)
	}
	return nil
}

// cutRows returns a row for each selected part on the first single qserver that fsyncs. The other servers get only the
// part "load", if it is selected. The control always gets a row.
func cutRows(all []target, parts []string) (rows []*cutRow, err error) {
	subject := slices.IndexFunc(all, func(t target) bool { return fsyncs(t) && !t.clustered })
	if subject < 0 && !slices.Contains(parts, "load") {
		return nil, errors.New("these -parts need qserver/enqueue or qserver/always in -servers")
	}
	for i, t := range all {
		for _, part := range parts {
			if i == subject || part == "load" {
				rows = append(rows, &cutRow{target: t, part: part})
			}
		}
	}
	if !slices.ContainsFunc(rows, func(r *cutRow) bool { return r.name == cutControl }) {
		control, _ := parseServer(cutControl)
		rows = append(rows, &cutRow{target: control, part: "load"})
	}
	return rows, nil
}

var natsWithoutSyncInterval = regexp.MustCompile(`v2\.\d\.`)

// runPowercut simulates power cuts, and reports how many acknowledged messages each server loses. parts names what the
// servers are doing at the cut, such as "checkpoint". A row is one server with one part, and up to parallel rows are
// cut at once. It fails if a qserver breaks its guarantees, or if its cuts prove nothing.
func runPowercut(ctx context.Context, e *env, parts []string, parallel int, seed uint64) error {
	all, err := e.targets(e.canCutPower)
	if err != nil {
		return err
	}
	rows, err := cutRows(all, parts)
	if err != nil {
		return err
	}
	if _, err := e.qserver(ctx); err != nil { // Build it before the rows run concurrently.
		return err
	}

	// Report the finished cuts even if an error has canceled the rest.
	err = cutAllRows(ctx, e, rows, parallel, seed)
	reportCuts(e, rows)
	if err != nil {
		return err
	}

	var verdicts []error
	for _, r := range rows {
		verdicts = append(verdicts, r.verdict())
	}
	return errors.Join(verdicts...)
}

// cutAllRows gives each row the cuts that it needs, up to parallel at once. The first error cancels the rest.
func cutAllRows(ctx context.Context, e *env, rows []*cutRow, parallel int, seed uint64) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	progress := log.New(e.stderr, "powercut: ", 0)
	slots := make(chan struct{}, parallel)
	inParallel(rows, func(r *cutRow) error {
		random := r.newRandom(seed)
		for ctx.Err() == nil && r.needsCut(e.turns) {
			slots <- struct{}{}
			err := r.cut(ctx, e, random)
			<-slots
			if err != nil {
				cancel(fmt.Errorf("%v, cut %d: %w", r, r.cuts+1, err))
			} else if r.cuts%5 == 0 || r.cuts == e.turns {
				progress.Printf("%v: %d of %d cuts, %d messages lost", r, r.cuts, e.turns, r.Lost)
			}
		}
		return nil
	})
	return context.Cause(ctx)
}

// newRandom returns the row's own generator, so that its random choices do not depend on the other rows.
func (r *cutRow) newRandom(seed uint64) *rand.Rand {
	rowSeed := crc64.Checksum([]byte(r.String()), crc64.MakeTable(crc64.ISO))
	return rand.New(rand.NewPCG(seed, rowSeed))
}

// canCutPower reports whether a server can take part. It adds a note if a peer is missing or too old.
func (e *env) canCutPower(t target) bool {
	if t.externalSpec != "" || t.isQserver || !isQueue(t) {
		return t.isQserver && !t.blocksByDefault
	}
	version := peerVersion(t.protocol)
	if t.protocol == "jetstream" && t.name != "jetstream/default" && natsWithoutSyncInterval.MatchString(version) {
		e.note("sync_interval needs nats-server 2.10 or later")
		return false
	}
	if version == "" {
		e.note("%s is not installed", programs[t.protocol].path)
	}
	return version != "" && !t.clustered
}

// needsCut reports whether the row lacks some of the wanted cuts, or is inconclusive and has extra cuts left.
func (r *cutRow) needsCut(wanted int) bool {
	return r.cuts < wanted || (r.inconclusive() != nil && r.cuts < wanted+extraCuts)
}

// reportCuts adds two tables with the outcome of the power cuts: one of lost and corrupt messages, and one of ordered
// groups and job keys.
func reportCuts(e *env, rows []*cutRow) {
	table := e.table("Acknowledged enqueues after power cuts", "server", "part", "cuts", "inside", "acknowledged", "lost",
		"cuts with a loss", "oldest loss", "corrupt", "failed recoveries")
	for _, r := range rows {
		// inside counts the cuts that interrupted the intended activity, such as a checkpoint. A nil cell stays empty.
		var inside, oldest any
		if r.hasActivity() {
			inside = count(r.inside)
		}
		if r.Lost > 0 {
			oldest = span(r.OldestLoss)
		}
		table.row(r.name, r.part, count(r.cuts), inside, count(r.Acknowledged), count(r.Lost), count(r.lossy), oldest,
			count(r.Corrupt), count(len(r.failures)))

		// A failed recovery of qserver fails the whole run. That of another server only gets a note.
		if len(r.failures) > 0 && !r.isQserver {
			oneLine := strings.Join(strings.Fields(r.failures[0].Error()), " ")
			e.note("%s: first failed recovery, whose messages are not counted: %s", r.name, oneLine)
		}
	}

	groupTable := e.table("Ordered groups and job keys after the same cuts", "server", "part", "ordered deliveries", "out of order", "key changes", "wrong keys")
	for _, r := range rows {
		if r.hasGroups() {
			g := r.groups
			groupTable.row(r.name, r.part, count(g.ordered), count(g.misordered), count(g.keyChanges), count(g.wrongKeys))
		}
	}
}

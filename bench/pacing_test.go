package main

import (
	"context"
	"flag"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"qserver/bench/loopfs"
)

var (
	pacingFlags = flag.String("pacing.flags", "",
		"`flags` of bench for BenchmarkTargetPacing, which needs -before with the path of release 1.8")
	pacingJournal = flag.Bool("pacing.journal", false,
		"run BenchmarkTargetPacing on a new ext4 with a journal, in an image file; needs root")
)

// A pacingMeasure is a figure of one round, and the range in which its ratio to release 1.8 should lie.
type pacingMeasure struct {
	name    string
	atLeast ratio
	atMost  ratio // 0: no limit
	isP99   bool  // the limit applies only to the machine's own disk
}

// A pacingLoad measures one round on a new server, and returns a value for each of its measures.
type pacingLoad struct {
	name     string
	measures []pacingMeasure
	round    func(context.Context, *env, target) ([]ratio, error)
}

var pacingLoads = []pacingLoad{
	{name: "backlog", round: measureBacklogRound, measures: []pacingMeasure{
		{name: "bystander's p99, ms", atMost: 0.5, isP99: true},
		{name: "fill and drain, s", atMost: 1.1},
		{name: "peak memory, MiB", atMost: 1.1},
	}},
	{name: "producers", round: measureProducersRound, measures: []pacingMeasure{
		{name: "p99 of 64 producers, ms", atMost: 0.8, isP99: true},
		{name: "their enqueues per second", atLeast: 0.95},
	}},
}

// BenchmarkTargetPacing compares the latencies beside checkpoints with those of release 1.8, which does not pace them.
func BenchmarkTargetPacing(b *testing.B) {
	e := openPacingEnv(b)
	targets, err := e.targets(nil)
	if err != nil || len(targets) != 2 {
		b.Fatalf("got the servers %v and the error %v, want two builds of one qserver", targets, err)
	}
	ownDisk := e.fsyncDelay == 0 && !*pacingJournal

	for _, load := range pacingLoads {
		b.Run(load.name, func(b *testing.B) {
			values := load.measureRounds(b, e, targets)
			for i, measure := range load.measures {
				ours, theirs := values[0][i], values[1][i]
				relative := ratios(ours, theirs)
				b.Logf("%s, %d rounds: %v, before %v, ratio %v",
					measure.name, e.rounds, spreadOf(ours), spreadOf(theirs), relative)

				hasLimit := measure.atMost > 0 && (ownDisk || !measure.isP99)
				if relative.Median < measure.atLeast || hasLimit && relative.Median > measure.atMost {
					b.Errorf("%s misses its target", measure.name)
				}
			}
		})
	}
}

// openPacingEnv returns the environment that the flags of BenchmarkTargetPacing describe.
func openPacingEnv(b *testing.B) *env {
	// A paced server may still be writing the fill's checkpoints when its producers start, which distorts a short round.
	defaults := scenario{name: "pacing", servers: "qserver/enqueue", seconds: 5, rounds: 9}
	fs := flag.NewFlagSet(defaults.name, flag.ContinueOnError)
	e := newEnv(fs, defaults, io.Discard)
	if err := fs.Parse(strings.Fields(*pacingFlags)); err != nil {
		b.Fatal(err)
	}
	if e.before == "" {
		b.Skip("it needs release 1.8, as in -pacing.flags '-before /tmp/qserver-1.8'")
	}

	if *pacingJournal {
		disk, err := loopfs.New(e.dir, 8<<30)
		if err != nil {
			b.Fatal(err)
		}
		b.Cleanup(func() {
			if err := disk.Close(); err != nil {
				b.Error(err)
			}
		})
		e.dir = disk.Path()
	}

	if err := e.open(fs, defaults); err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { _ = os.RemoveAll(e.dir) })
	return e
}

// measureRounds returns the values of interleaved rounds, by server, measure and round.
func (l pacingLoad) measureRounds(b *testing.B, e *env, targets []target) [][][]ratio {
	values := make([][][]ratio, len(targets))
	for i := range values {
		values[i] = make([][]ratio, len(l.measures))
	}

	err := inRounds(e.rounds, targets, func(i int, t target) error {
		round, err := l.round(b.Context(), e, t)
		for measure, value := range round {
			values[i][measure] = append(values[i][measure], value)
		}
		return err
	})
	if err != nil {
		b.Fatal(err)
	}
	return values
}

// measureBacklogRound is a round of the scenario shapes, with a million messages in a plain queue.
func measureBacklogRound(ctx context.Context, e *env, t target) ([]ratio, error) {
	fifo := allShapes[slices.IndexFunc(allShapes, func(s shape) bool { return s.name == fifoShape })]
	round := &shapeCase{target: t, shape: fifo, n: 1_000_000, bystander: newLatencies()}
	if err := round.measure(ctx, e, newMessage(100)); err != nil {
		return nil, err
	}
	return []ratio{round.p99[0], ratio(round.elapsed.Seconds()), ratio(round.peak) / (1 << 20)}, nil
}

// measureProducersRound lets 64 producers enqueue as fast as the server responds. They begin with the backlog at which
// checkpoints are due.
func measureProducersRound(ctx context.Context, e *env, t target) ([]ratio, error) {
	const producers, backlog = 64, 200_000

	srv, err := t.start(ctx, e)
	if err != nil {
		return nil, err
	}
	defer func() {
		srv.proc.kill() // a clean shutdown would only take time
		srv.stop()
	}()

	workload, err := srv.openLoad(ctx, producers, loadOptions{queue: "bench", msg: newMessage(200)})
	if err != nil {
		return nil, err
	}
	defer workload.close()
	if err := workload.eachSession(func(s *session) error { return s.fill(backlog / producers) }); err != nil {
		return nil, fmt.Errorf("fill: %w", err)
	}

	took := newLatencies()
	warmUpEnd := time.Now().Add(e.warmUpTime)
	perSecond, _, err := workload.runClosedLoop(ctx, e, workload.sessions, func(s *session) (int64, error) {
		began := time.Now()
		handled, err := enqueueOne(s)
		if began.After(warmUpEnd) {
			took.add(time.Since(began))
		}
		return handled, err
	})
	if err != nil {
		return nil, err
	}

	p99 := ratio(took.percentile(99).Seconds() * 1000)
	return []ratio{p99, ratio(perSecond)}, workload.checkCount(ctx, workload.remaining())
}

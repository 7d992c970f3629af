package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"strings"
	"time"
)

var backlog = scenario{
	name:    "backlog",
	title:   "3,000,000 messages waiting, unless -n says otherwise: memory, disk, startup, get rate and reclaimed disk space",
	servers: "qserver/enqueue",
	seconds: 1,
	rounds:  5,
	about: `Stores -n messages of the blog's payload in one queue, and reports the server's memory and disk: when filled,
after a restart by kill -9, after a checkpoint, after a restart by SIGTERM, while gets from the backlog alternate with gets
from an almost empty queue, and when drained. One message stays unacked until the end (-hold=false: none).`,
	prepare: func(fs *flag.FlagSet) func(context.Context, *env) error {
		b := &backlogRun{}
		var n int
		positiveVar(fs, &n, "n", 3_000_000, "messages")
		parsedVar(fs, &b.memory, "memory", "64MiB", "the server's -memory, in MiB", func(s string) (size, error) {
			n, err := positive(strings.TrimSuffix(s, "MiB"))
			return size(n) << 20, err
		})
		positiveVar(fs, &b.connections, "connections", 16, "connections that enqueue")
		fs.BoolVar(&b.hold, "hold", true, "hold one message unacked until the end")
		fs.DurationVar(&b.settle, "settle", time.Minute, "how long to wait for the data directory to shrink")

		return func(ctx context.Context, e *env) error {
			b.messages = int64(n)
			measure := func(srv *server) error { return b.run(ctx, e, srv) }
			return e.withEachServer(ctx, isSingleQserver, measure, "-memory", fmt.Sprintf("%dMiB", b.memory>>20))
		}
	},
}

var dead = scenario{
	name:    "dead",
	title:   "1,000,000 dead letters, unless -n says otherwise: memory, disk, startup, and redriving them",
	servers: "qserver/enqueue",
	seconds: 1,
	rounds:  1,
	about: `Fills one queue with -n dead letters of -size bytes, as the shape dead does but without priorities. Reports the server's
memory and disk when it is filled, after restarts by kill -9 and SIGTERM, after one kick of all messages, and when it is drained.`,
	prepare: func(fs *flag.FlagSet) func(context.Context, *env) error {
		var n, connections, bytes int
		positiveVar(fs, &n, "n", 1_000_000, "messages")
		positiveVar(fs, &connections, "connections", 16, "connections")
		parsedVar(fs, &bytes, "size", "200", "bytes of a body", parseBodySize)

		return func(ctx context.Context, e *env) error {
			return e.withEachServer(ctx, isSingleQserver, func(srv *server) error {
				return runDead(ctx, e, srv, connections, int64(n), newMessage(bytes))
			})
		}
	},
}

// runDead measures what dead letters cost a server. It enqueues and buries total messages, restarts the server after
// kill -9 and after SIGTERM, and then redrives and consumes them. Each phase adds a row with its time, memory and disk
// usage.
func runDead(ctx context.Context, e *env, srv *server, connections int, total int64, msg *message) error {
	letters, err := openBacklog(ctx, srv, connections, shape{fail: bury}, total, msg)
	if err != nil {
		return err
	}
	defer letters.close()

	recorder := e.newPhaseRecorder(srv)
	const wantLive = 0 // The server's message count leaves out dead letters.
	if err := recorder.fillAndCrash(ctx, letters.load, "set, get, bury", total, wantLive, letters.fill); err != nil {
		return err
	}
	if err := recorder.restart(ctx, letters.load, withSIGTERM); err != nil {
		return err
	}

	redriveAll := func() error {
		first := letters.sessions[0]
		_, err := first.memcache().Kick(first.currentKey, total)
		return err
	}
	if err := recorder.phase("kicked", total, redriveAll); err != nil {
		return err
	}
	if err := letters.checkCount(ctx, total); err != nil {
		return err
	}

	// The server closes a connection whose first command takes more than 10 seconds to come.
	if err := letters.reconnect(ctx); err != nil {
		return err
	}
	if err := recorder.phase("all taken", total, letters.drain); err != nil {
		return err
	}

	// Outside the timed phase, verify that every message has arrived and none is left.
	return letters.drainAndCheck(ctx)
}

// inOrder runs steps until one fails.
func inOrder(steps ...func() error) error {
	for _, step := range steps {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}

// step returns a function that runs one measured phase, for use with inOrder.
func (w *phaseRecorder) step(name string, messages int64, work func() error) func() error {
	return func() error { return w.phase(name, messages, work) }
}

// fillAndCrash fills an empty server with total messages, checks that its message count equals wantLive, and restarts
// it after kill -9.
func (w *phaseRecorder) fillAndCrash(
	ctx context.Context, workload *load, name string, total, wantLive int64, fill func() error,
) error {
	return inOrder(
		w.step("empty", noMessages, func() error { return nil }),
		w.step(name, total, fill),
		func() error { return workload.checkCount(ctx, wantLive) },
		func() error { return w.restart(ctx, workload, withSIGKILL) },
	)
}

type backlogRun struct {
	messages    int64
	memory      size
	connections int
	hold        bool
	settle      time.Duration
}

// maxDrainedBytes is the most that a data directory may occupy once all messages are acked: 64 MiB plus two log segments.
const maxDrainedBytes = size(3 * 64 << 20)

// run measures what a backlog of b.messages messages costs one server. It fills a queue, restarts the server after
// kill -9 and after SIGTERM, and drains the queue. Each phase adds a table row with its duration and the memory and
// disk usage.
func (b *backlogRun) run(ctx context.Context, e *env, srv *server) error {
	// Open a session for each worker, and one more, the holder. With -hold, it keeps the oldest message unacked during
	// the drain, to show whether that keeps the server from reclaiming disk space.
	options := loadOptions{layout: oneQueue, queue: "backlog", msg: blogMessage(), senders: b.connections}
	workload, err := srv.openLoad(ctx, b.connections+1, options)
	if err != nil {
		return err
	}
	defer workload.close()

	workers := workload.sessions[:b.connections]
	holder := workload.sessions[b.connections]
	recorder := e.newPhaseRecorder(srv)
	rateTable := e.newDequeueRateTable(srv)

	if err := b.fillAndCrash(ctx, recorder, workload, workers); err != nil {
		return err
	}

	fullDiskUsage, err := b.checkpointAndRestart(ctx, recorder, workload)
	if err != nil {
		return err
	}

	if err := b.holdMessage(holder); err != nil {
		return err
	}

	compareRates := func() error { return b.compareDequeueRates(ctx, e, workload, rateTable) }
	if err := recorder.phase("read from the head", noMessages, compareRates); err != nil {
		return err
	}

	if err := b.drainAndReclaim(ctx, recorder, workload, workers); err != nil {
		return err
	}
	if err := b.ackHeldAndVerify(ctx, workload, holder); err != nil {
		return err
	}

	return b.reportFigures(e, recorder, fullDiskUsage)
}

// newDequeueRateTable adds the table that compares the dequeue rate of a full queue with that of an almost empty one.
func (e *env) newDequeueRateTable(srv *server) *table {
	return e.table(srv.name+": get+delete at the head of the backlog and at an empty queue's, a second",
		"connections", "backlog", "empty queue", "ratio", "aim")
}

// fillAndCrash measures how the workers enqueue the backlog, and how the server then restarts after kill -9.
func (b *backlogRun) fillAndCrash(
	ctx context.Context, recorder *phaseRecorder, workload *load, workers []*session,
) error {
	enqueueShare := func(worker *session) error { return worker.repeat(worker.shareOf(b.messages), enqueueOne) }
	fill := func() error { return inParallel(workers, enqueueShare) }

	wantLive := b.messages // The server must count every message after the fill.
	return recorder.fillAndCrash(ctx, workload, "filled", b.messages, wantLive, fill)
}

// checkpointAndRestart measures a checkpoint and a clean restart, and returns the disk usage of the full backlog.
func (b *backlogRun) checkpointAndRestart(
	ctx context.Context, recorder *phaseRecorder, workload *load,
) (full usage, err error) {
	err = recorder.phase("after a checkpoint", noMessages, func() (err error) {
		full, err = recorder.checkpoint(ctx, b.settle)
		return err
	})
	if err != nil {
		return usage{}, err
	}

	if err := recorder.restart(ctx, workload, withSIGTERM); err != nil {
		return usage{}, err
	}

	return full, workload.checkCount(ctx, b.messages)
}

// drainAndReclaim measures how the workers take all but the held message, and how the data directory then shrinks.
func (b *backlogRun) drainAndReclaim(
	ctx context.Context, recorder *phaseRecorder, workload *load, workers []*session,
) error {
	remaining := b.messages - workload.seen.received()
	drainAll := func() error { return inParallel(workers, (*session).drain) }
	if err := recorder.phase("drained", remaining, drainAll); err != nil {
		return err
	}

	return recorder.phase("space reclaimed", noMessages, func() error {
		_, err := recorder.awaitStableDisk(ctx, maxDrainedBytes, b.settle)
		return err
	})
}

// ackHeldAndVerify acks the held message, which must be the only one left, and checks that each was delivered once.
func (b *backlogRun) ackHeldAndVerify(ctx context.Context, workload *load, holder *session) error {
	if b.hold {
		countErr := workload.checkCount(ctx, 1)
		ackErr := holder.ack(holder.holdingKey())
		if err := errors.Join(countErr, ackErr); err != nil {
			return err
		}
	}

	return workload.drainAndCheck(ctx)
}

// reportFigures compares memory and disk usage with their targets. full is the disk usage of the whole backlog.
func (b *backlogRun) reportFigures(e *env, recorder *phaseRecorder, full usage) error {
	drained, err := recorder.diskUsage() // The table is added even if this fails.

	// The overhead is the peak beyond what an empty server uses and what its -memory flag allows.
	memoryOverhead := recorder.peak.Anon - recorder.empty.Anon - b.memory
	payloadBytes := b.messages * int64(len(blogBody)) // Every message has a body of this size.
	diskWithoutLog := full.Rest
	diskPerPayloadByte := ratio(float64(diskWithoutLog) / float64(payloadBytes))

	figures := e.table(recorder.name+": figures", "figure", "measured", "aim")
	figures.row("anonymous memory, highest, above -memory and an empty server's", memoryOverhead, "64 MiB at most")
	figures.row("RSS, highest, all told", recorder.peak.RSS, "under 160 MB, 152.6 MiB (Kyoto Tycoon: 162,640 kB)")
	figures.row("bytes on disk after a checkpoint, without the log, by payload bytes",
		diskPerPayloadByte, "1.35 at most (Kyoto Tycoon: 1.11)")
	figures.row("log on disk after a checkpoint", full.Log, "two segments")
	figures.row("folder after all was acked", drained.total(), "64 MiB and two segments at most")
	return err
}

// holdMessage reserves the oldest message, if -hold is set.
func (b *backlogRun) holdMessage(holder *session) error {
	if !b.hold {
		return nil
	}

	id, err := holder.get(holder.holdingKey(), noWait)
	if err != nil {
		return err
	}
	if id < 0 { // The get returned no message.
		return errMissing
	}

	return nil
}

// repeat runs op until it has handled the given number of messages. It returns errMissing if they run out first.
func (s *session) repeat(remaining int64, op operation) error {
	for remaining > 0 {
		handled, err := op(s)
		if err != nil {
			return err
		}
		if handled == 0 {
			return errMissing
		}

		remaining -= handled
	}

	return nil
}

// compareDequeueRates compares the get+delete rate at the head of the backlog with that of an almost empty queue. It
// measures with one connection, where the round trip dominates, and with 16, where the server's own work does.
func (b *backlogRun) compareDequeueRates(ctx context.Context, e *env, backlog *load, rateTable *table) error {
	connectionCounts := []int{1, 16}

	// All rounds together take at most about a quarter of the backlog.
	totalRounds := int64(len(connectionCounts) * e.rounds)
	perRound := min(20_000, b.messages/4/totalRounds)

	for _, connections := range connectionCounts {
		options := loadOptions{layout: oneQueue, queue: "empty", msg: blogMessage()}
		empty, err := backlog.openLoad(ctx, connections, options)
		if err != nil {
			return err
		}
		defer empty.close()

		perSession := max(perRound/int64(connections), 1)

		backlogRates, emptyRates, err := measureDequeueRates(e.rounds, backlog, empty, perSession)
		if err != nil {
			return err
		}

		const targetRatio = "0.85 at least"
		rateTable.row(count(connections), spreadOf(backlogRates), spreadOf(emptyRates),
			ratios(backlogRates, emptyRates), targetRatio)

		if err := empty.checkAllReceived(); err != nil {
			return err
		}
	}

	return nil
}

// measureDequeueRates measures get+delete alternately on a queue with a backlog and on an almost empty one, and returns
// the rates by round. In a round, each session takes perSession messages.
func measureDequeueRates(
	rounds int, backlog, empty *load, perSession int64,
) (backlogRates, emptyRates []rate, err error) {
	// Use equally many consumers on both queues, if possible. The backlog's last session is not available, because it
	// is set aside to keep one message unacked.
	available := len(backlog.sessions) - 1
	consumers := backlog.sessions[:min(len(empty.sessions), available)]

	measureBacklog := func() error {
		perSecond, err := getDeleteRate(consumers, perSession)
		backlogRates = append(backlogRates, perSecond)
		return err
	}

	measureEmpty := func() error {
		// The empty queue gets only the messages that one round takes.
		if err := inParallel(empty.sessions, func(sess *session) error { return sess.fill(perSession) }); err != nil {
			return err
		}

		perSecond, err := getDeleteRate(empty.sessions, perSession)
		emptyRates = append(emptyRates, perSecond)
		return err
	}

	err = inRounds(rounds, []*load{backlog, empty}, func(_ int, current *load) error {
		if current == backlog {
			return measureBacklog()
		}
		return measureEmpty()
	})
	return backlogRates, emptyRates, err
}

// getDeleteRate makes every session get and delete perSession messages, and returns their combined rate.
func getDeleteRate(sessions []*session, perSession int64) (rate, error) {
	began := time.Now()
	taken, err := takeFirstMessages(sessions)
	if err != nil {
		return 0, err
	}

	left := perSession - taken/int64(len(sessions))
	consume := func(sess *session) error { return sess.repeat(left, getDelete) }
	if err := inParallel(sessions, consume); err != nil {
		return 0, err
	}

	total := perSession * int64(len(sessions))
	return rateSince(began, total), nil
}

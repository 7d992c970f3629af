package main

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"
)

// During deliver, each session has its own goroutine. The histograms and the ledger o.seen are
// safe for concurrent use. watch writes o.cpuTime and o.cpu, so read them only after deliver has returned.

// An openLoop enqueues messages at a fixed rate, whether or not the server keeps up. Every message has an intended
// time, from which its latencies are measured, so a stall also shows in the messages that it kept from being sent.
// The load's senders enqueue, and its other sessions consume.
type openLoop struct {
	*load
	takeOptions
	perSecond          float64
	warmUpTime, window time.Duration
	frameLength        time.Duration          // length of the window's separately measured intervals; 0 for none
	doJob              func(worker int) error // what is done with a message before it is acked
	drainTimeout       time.Duration          // how long consumers may continue after the last enqueue

	startTime      time.Time
	setLatency     *latencies    // from the intended time until the set was acknowledged
	startLatency   *latencies    // from the intended time until a consumer started the job
	latencyByFrame []*latencies  // the same, by frame
	jobDuration    *latencies    // from the start of a job until its end
	completed      atomic.Int64  // messages that were finished within the window
	gets           atomic.Int64  // all gets so far
	getsInWindow   atomic.Int64  // gets within the window; set by watch
	cpuTime        time.Duration // of all nodes within the window, 0 if it is not known
	cpu            any           // the server's share of a core within the window, nil if it is not known
	cutoff         atomic.Int64  // the first message that was not due at endWindow; 0 until then
	stopProducers  atomic.Bool   // tells the producers to stop
	stopConsumers  atomic.Bool   // tells the consumers to stop
}

// takeOptions configures how consumers get messages.
type takeOptions struct {
	mode      string        // wait, close/open, plain (a get that does not wait), poll (and a pause if there was none), batch
	wait      time.Duration // of a get, except in the modes plain and poll
	poll      time.Duration // pause of the mode poll
	batchSize int           // messages at once in the mode batch
}

// newOpenLoop returns a loop with the warm-up and window of e. Its first message is due in 20 ms, so run it at once.
func (l *load) newOpenLoop(e *env, options takeOptions, perSecond float64) *openLoop {
	return &openLoop{
		load:         l,
		takeOptions:  options,
		perSecond:    perSecond,
		warmUpTime:   e.warmUpTime,
		window:       e.window,
		doJob:        func(int) error { return nil },
		drainTimeout: 5 * time.Second,
		startTime:    time.Now().Add(20 * time.Millisecond),
		setLatency:   newLatencies(),
		startLatency: newLatencies(),
		jobDuration:  newLatencies(),
	}
}

// due returns when message id should be enqueued. At 100 per second, message 250 is due 2.5 s after the start.
func (o *openLoop) due(id int64) time.Time {
	seconds := float64(id) / o.perSecond
	offset := time.Duration(seconds * float64(time.Second))
	return o.startTime.Add(offset)
}

// isMeasured reports whether a message is due after the warm-up, and is therefore measured.
func (o *openLoop) isMeasured(id int64) bool { return id >= o.messagesIn(o.warmUpTime) }

// messagesIn returns the number of messages that come due in the given period.
func (o *openLoop) messagesIn(period time.Duration) int64 {
	return int64(period.Seconds() * o.perSecond)
}

// endWindow ends the window early. Unlike with stopProducers, overdue messages are still stored, so a stall at the end is measured.
func (o *openLoop) endWindow() {
	lastDueID := o.messagesIn(time.Since(o.startTime))
	o.cutoff.Store(lastDueID + 1)
}

// run delivers all messages and checks them.
func (o *openLoop) run(ctx context.Context) error {
	if err := o.deliver(ctx, func() { o.watch(ctx) }); err != nil {
		return err
	}
	return errors.Join(context.Cause(ctx), o.drainAndCheck(ctx))
}

// deliver runs the producers, the consumers and watch concurrently, and waits for them. It stops the consumers once
// they have all messages, or o.drainTimeout after the last enqueue. It returns the first error of any session.
func (o *openLoop) deliver(ctx context.Context, watch func()) error {
	var once sync.Once
	var firstErr error
	fail := func(err error) {
		o.stopProducers.Store(true)
		once.Do(func() {
			firstErr = err
			o.close() // This interrupts all other sessions.
		})
	}

	var others sync.WaitGroup
	others.Go(watch)
	for i, sess := range o.sessions[o.senders:] {
		others.Go(func() {
			if err := o.consume(sess, i); err != nil {
				fail(err)
			}
		})
	}

	var producers sync.WaitGroup
	for _, sess := range o.sessions[:o.senders] {
		producers.Go(func() {
			if err := o.produce(ctx, sess); err != nil {
				fail(err)
			}
		})
	}
	producers.Wait()

	o.awaitConsumers(ctx)

	o.stopConsumers.Store(true)
	others.Wait()
	return firstErr
}

// awaitConsumers waits up to o.drainTimeout until all stored messages have been received.
func (o *openLoop) awaitConsumers(ctx context.Context) {
	stored := o.totalSent()
	deadline := time.Now().Add(o.drainTimeout)

	for !o.stopProducers.Load() { // It is set when the run is aborted.
		allReceived := o.seen.received() >= stored
		if allReceived || !time.Now().Before(deadline) {
			return
		}

		if err := sleep(ctx, 5*time.Millisecond); err != nil {
			return
		}
	}
}

// produce stores a sender's messages, each at its intended time, or at once if it is late.
func (o *openLoop) produce(ctx context.Context, sess *session) error {
	// The senders take turns, so each sends at its share of the total rate.
	secondsBetweenSends := float64(o.senders) / o.perSecond
	interval := time.Duration(secondsBetweenSends * float64(time.Second))
	firstDue := o.due(sess.id(0))

	return paced(ctx, firstDue, interval, func() (more bool, err error) {
		id := sess.id(sess.sent)
		plannedEndID := o.messagesIn(o.warmUpTime + o.window)
		endID := cmp.Or(o.cutoff.Load(), plannedEndID) // The cutoff is 0 unless the run was ended early.
		if id >= endID || o.stopProducers.Load() {
			return false, nil
		}

		_, err = enqueueOne(sess)
		if o.isMeasured(id) {
			latency := time.Since(o.due(id))
			o.setLatency.add(latency)
		}
		return true, err
	})
}

// paced runs the callback `do` on the caller's goroutine, at the time `first` and then once per period, until the
// callback returns false or an error. After a delay, all missed calls are made back to back. Canceling ctx does not
// stop the loop; the cause of the cancellation is only joined to the callback's final result.
func paced(ctx context.Context, first time.Time, period time.Duration, do func() (more bool, err error)) error {
	ticks, err := newPacer(first, period)
	if err != nil {
		return err
	}
	defer ticks.close()

	for {
		callsDue, err := ticks.wait()
		if err != nil {
			return err
		}

		for range callsDue {
			if more, err := do(); err != nil || !more {
				return errors.Join(err, context.Cause(ctx))
			}
		}
	}
}

// recordJob records the throughput and latencies of message id, whose job ran from began to ended.
func (o *openLoop) recordJob(id int64, began, ended time.Time) {
	// The throughput counts the jobs that ended during the measurement, and the latencies those that were due in it.
	sinceWarmUp := ended.Sub(o.startTime) - o.warmUpTime
	if sinceWarmUp >= 0 && sinceWarmUp < o.window {
		o.completed.Add(1)
	}
	if !o.isMeasured(id) {
		return
	}

	startDelay := began.Sub(o.due(id))
	o.startLatency.add(startDelay)
	o.jobDuration.add(ended.Sub(began))

	// If the measurement is divided into intervals (frames), also record the delay in the one in which the job was due.
	if o.frameLength > 0 {
		jobsSinceWarmUp := id - o.messagesIn(o.warmUpTime)
		jobsPerFrame := max(o.messagesIn(o.frameLength), 1)
		frame := int(jobsSinceWarmUp / jobsPerFrame)
		if frame < len(o.latencyByFrame) {
			o.latencyByFrame[frame].add(startDelay)
		}
	}
}

// watch measures the servers' CPU time and the number of gets during the window. It blocks until the window ends.
func (o *openLoop) watch(ctx context.Context) {
	canMeasureCPU := o.proc != nil // An external server has no process to inspect.
	waitAndSample := func(offset time.Duration) (cpu time.Duration, gets int64, err error) {
		sampleAt := o.startTime.Add(offset)
		if err := sleep(ctx, time.Until(sampleAt)); err != nil {
			return 0, o.gets.Load(), err
		}

		if canMeasureCPU {
			cpu, err = o.totalCPU()
		}
		return cpu, o.gets.Load(), err
	}

	cpuBefore, getsBefore, beforeErr := waitAndSample(o.warmUpTime)
	cpuAfter, getsAfter, afterErr := waitAndSample(o.warmUpTime + o.window)

	o.getsInWindow.Store(getsAfter - getsBefore)

	hasBothSamples := beforeErr == nil && afterErr == nil
	if hasBothSamples && canMeasureCPU {
		o.cpuTime = cpuAfter - cpuBefore
		o.cpu = share(o.cpuTime.Seconds() / o.window.Seconds())
	}
}

// getOne gets a message in the way that t.mode selects. It returns the message's number, or -1 if there was none.
func (t takeOptions) getOne(sess *session, key []byte) (id int64, err error) {
	switch t.mode {
	case "close/open":
		return sess.ackAndGet(key, t.wait)
	case "plain", "poll":
		return sess.get(key, noWait)
	}
	return sess.get(key, t.wait)
}

// consume makes one worker repeatedly get a message, run the job and ack it, until stopConsumers is set. With
// manyQueues, the worker reads only one queue: its own number modulo the number of queues.
func (o *openLoop) consume(sess *session, worker int) error {
	key := sess.currentKey
	if o.layout == manyQueues {
		key = sess.numberedKey(int64(worker % o.queues))
	}

	var ids []int64
	for !o.stopConsumers.Load() {
		var err error
		ids, err = o.takeNext(sess, key, ids[:0])
		if err != nil {
			return err
		}
		if len(ids) == 0 && o.mode == "poll" {
			time.Sleep(o.poll)
		}

		for _, id := range ids {
			if err := o.runJob(sess, worker, key, id); err != nil {
				return err
			}
		}
	}

	// If o.mode is "close/open", runJob leaves each ack to the next get, so the last message still needs its ack.
	if sess.unacked > 0 {
		sess.unacked = 0
		return sess.ack(key)
	}
	return nil
}

// takeNext gets a message and, in batch mode, those that are ready behind it. It appends their numbers to ids.
func (o *openLoop) takeNext(sess *session, key []byte, ids []int64) ([]int64, error) {
	if o.mode == "batch" {
		return o.takeBatch(sess, key)
	}

	id, err := o.getOne(sess, key)
	o.gets.Add(1)
	if err != nil {
		return nil, err
	}
	if id < 0 { // No message was ready.
		return ids, nil
	}
	return append(ids, id), nil
}

// takeBatch waits for a message, and gets those that are ready behind it. It sends all gets together, because qserver
// would take a later get as the failure of the first message.
func (o *openLoop) takeBatch(sess *session, key []byte) ([]int64, error) {
	sess.AppendGet(key, max(o.wait, sess.load.minGetTimeout))
	for range o.batchSize - 1 {
		sess.AppendGet(key, sess.load.minGetTimeout)
	}
	if err := sess.Flush(); err != nil {
		return nil, err
	}

	ids, err := sess.readMessages(int64(o.batchSize))
	o.gets.Add(int64(o.batchSize))
	return ids, err
}

// runJob runs and times the job of message id, and acks it unless the next get will.
func (o *openLoop) runJob(sess *session, worker int, key []byte, id int64) error {
	began := time.Now()
	err := o.doJob(worker)
	o.recordJob(id, began, time.Now())
	if err != nil {
		return err
	}

	if o.mode == "close/open" {
		return nil // The next get acks the message.
	}
	return sess.ack(key)
}

package main

import (
	"context"
	"errors"
	"sync"
	"time"
)

// errWindowTooShort means that the messages ran out too soon to measure a rate.
var errWindowTooShort = errors.New("the window is too short to measure a rate")

// minWindow is the shortest window from which a rate is taken.
const minWindow = 5 * time.Millisecond

// warmUp extends a short warm-up for a server that pushes messages, so that those it pushed before the round are not counted.
func (t target) warmUp(wanted time.Duration) time.Duration {
	if t.prefetch() > 0 {
		return max(wanted, 500*time.Millisecond)
	}
	return wanted
}

// runClosedLoop repeats op on all sessions at once, as fast as the server responds. After a warm-up, it measures the
// messages per second for e.window, and also sets l.cpuPerOperation. If a session runs out of messages, the window ends
// early and hadEnoughMessages is false.
//
// Only one measurement may run on a load at a time, with sole use of its sessions.
func (l *load) runClosedLoop(
	ctx context.Context, e *env, sessions []*session, op operation,
) (perSecond rate, hadEnoughMessages bool, err error) {
	loop := l.startClosedLoop(sessions, op)
	warmedUp := loop.wait(ctx, l.warmUp(e.warmUpTime))

	cpuBefore := l.cpuIfKnown()
	handledBefore := loop.handled()
	began := time.Now()
	fullWindow := loop.wait(ctx, e.window)
	hadEnoughMessages = warmedUp && fullWindow

	// If the server has stalled, extend the window until it handles a message. Callers cannot use a rate of zero.
	for hadEnoughMessages && loop.handled() == handledBefore {
		hadEnoughMessages = loop.wait(ctx, e.window)
	}

	handled := loop.handled() - handledBefore
	took := time.Since(began)
	cpu := l.cpuIfKnown() - cpuBefore

	sessionsErr := loop.stop()
	if err := errors.Join(sessionsErr, context.Cause(ctx)); err != nil {
		return 0, false, err
	}

	if took < min(e.window, minWindow) {
		return 0, hadEnoughMessages, errWindowTooShort
	}

	l.cpuPerOperation = microseconds(float64(cpu.Microseconds()) / float64(max(handled, 1)))
	return rate(float64(handled) / took.Seconds()), hadEnoughMessages, nil
}

// closedLoop is a group of sessions that each repeat an operation on a goroutine of their own.
type closedLoop struct {
	load     *load
	sessions []*session
	errs     []error       // by session
	ended    chan struct{} // has a token for each session that has ended, and room for all
	working  sync.WaitGroup
}

// startClosedLoop makes each session repeat an operation.
func (l *load) startClosedLoop(sessions []*session, do operation) *closedLoop {
	l.stopped = make(chan struct{})
	l.stop.Store(false)

	loop := &closedLoop{
		load:     l,
		sessions: sessions,
		errs:     make([]error, len(sessions)),
		ended:    make(chan struct{}, len(sessions)),
	}

	for i, sess := range sessions {
		loop.working.Go(func() {
			loop.errs[i] = loop.work(sess, do)
			loop.ended <- struct{}{}
		})
	}
	return loop
}

// work repeats an operation until the loop is stopped, the operation fails or no message is left.
func (c *closedLoop) work(sess *session, do operation) error {
	for !c.load.stop.Load() {
		handled, err := do(sess)
		if err != nil {
			return err
		}
		if handled == 0 {
			return nil
		}

		sess.done.Add(handled)
	}
	return nil
}

// wait sleeps for period, but wakes up as soon as a session or ctx has ended. It reports whether it slept the whole
// time.
func (c *closedLoop) wait(ctx context.Context, period time.Duration) bool {
	select {
	case <-time.After(period):
		return true
	case <-ctx.Done():
	case <-c.ended:
		c.ended <- struct{}{} // Put the token back, so that the next wait also returns at once.
	}
	return false
}

// handled returns how many messages the sessions have handled so far.
func (c *closedLoop) handled() (total int64) {
	for _, sess := range c.sessions {
		total += sess.done.Load()
	}
	return total
}

// stop ends the sessions' work, waits for them and returns their errors.
func (c *closedLoop) stop() error {
	c.load.stop.Store(true)
	close(c.load.stopped)
	c.working.Wait()
	return errors.Join(c.errs...)
}

// rateSince returns the rate of n operations that took from began until now.
func rateSince(began time.Time, n int64) rate {
	return rate(float64(n) / time.Since(began).Seconds())
}

// cpuIfKnown returns the CPU time of all nodes so far, or 0 if it cannot be measured.
func (l *load) cpuIfKnown() time.Duration {
	if l.proc == nil {
		return 0
	}
	cpu, _ := l.totalCPU()
	return cpu
}

// maxPrefillBytes limits the bytes of all messages that a load stores in advance.
const maxPrefillBytes = 256 << 20

// measure returns the rate of an operation. If the operation consumes messages, they are stored in advance. If they run
// out during the measurement, it is repeated with four times as many, up to maxPrefillBytes.
func (l *load) measure(ctx context.Context, e *env, consumesMessages bool, do operation) (rate, error) {
	const minPerSession = 8 // allowed however large the bodies are
	maxMessages := maxPrefillBytes / len(l.msg.body)
	maxPerSession := max(int64(maxMessages/len(l.sessions)), minPerSession)

	for {
		if err := l.prefillQueues(consumesMessages, maxPerSession); err != nil {
			return 0, err
		}
		perSecond, fullWindow, err := l.runClosedLoop(ctx, e, l.sessions, do)

		hadEnough := fullWindow && !l.starved()
		canStoreMore := consumesMessages && l.prefillPerSession < maxPerSession
		failed := err != nil && !errors.Is(err, errWindowTooShort)
		if hadEnough || !canStoreMore || failed {
			return perSecond, err
		}

		l.prefillPerSession = min(4*l.prefillPerSession, maxPerSession)
	}
}

// remaining returns how many messages were stored and not yet taken.
func (l *load) remaining() (total int64) {
	for _, sess := range l.sessions {
		total += sess.sent - sess.taken
	}
	return total
}

// starved reports whether too few messages remain to fill every session's prefetch. Such sessions wait instead of ending the window,
// which would understate the rate.
func (l *load) starved() bool {
	totalPrefetch := l.prefetch() * int64(len(l.sessions))
	return l.remaining() < totalPrefetch
}

// prefillQueues prepares the queues for a measurement. It drains them if they hold more than maxPerSession messages per
// session. If the measured operation consumes messages, it then tops them up to l.prefillPerSession per session.
func (l *load) prefillQueues(consumesMessages bool, maxPerSession int64) error {
	sessionCount := int64(len(l.sessions))
	queued := l.remaining()
	if queued > sessionCount*maxPerSession {
		if err := l.eachSession((*session).drain); err != nil {
			return err
		}
		queued = 0
	}

	return l.eachSession(func(sess *session) error {
		if err := sess.ackHeld(); err != nil {
			return err
		}
		if !consumesMessages {
			return nil
		}

		if l.ordered() { // Each session reads back only its own messages.
			ownQueued := sess.sent - sess.taken
			return sess.fill(l.prefillPerSession - ownQueued)
		}

		// The sessions share their messages, so each makes up an equal part of the shortfall.
		return sess.fill(l.prefillPerSession - queued/sessionCount)
	})
}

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

// runClosedLoop repeats an operation on all sessions at once. It returns how many messages a second they handled in a window after a warm-up.
// If a session runs out of messages the window ends early, and lasted is false.
// Only one measurement may run on a load at a time, with sole use of its sessions.
func (l *load) runClosedLoop(ctx context.Context, e *env, sessions []*session, do operation) (perSecond rate, lasted bool, err error) {
	ended := make(chan struct{}, len(sessions)) // buffered, so that no session blocks
	l.stopped = make(chan struct{})
	l.stop.Store(false)
	var working sync.WaitGroup
	errs := make([]error, len(sessions))

	sum := func() (total int64) {
		for _, s := range sessions {
			total += s.done.Load()
		}
		return total
	}
	// wait returns false if a session or ctx ends before d has passed.
	wait := func(d time.Duration) bool {
		select {
		case <-time.After(d):
			return true
		case <-ctx.Done():
		case <-ended:
			ended <- struct{}{} // for the next wait
		}
		return false
	}

	// Each session works until it is stopped, fails or finds no message left.
	for i, s := range sessions {
		working.Go(func() {
			for !l.stop.Load() {
				n, err := do(s)
				errs[i] = err
				if err != nil || n == 0 {
					break
				}
				s.done.Add(n)
			}
			ended <- struct{}{}
		})
	}

	warmedUp := wait(l.warmUp(e.warm))

	cpuBefore := l.cpuIfKnown()
	from := sum()
	began := time.Now()
	fullWindow := wait(e.window)
	lasted = warmedUp && fullWindow
	for lasted && sum() == from { // a stall covered the window, and other rates cannot be derived from zero
		lasted = wait(e.window)
	}
	done := sum() - from
	took := time.Since(began)
	cpu := l.cpuIfKnown() - cpuBefore

	l.stop.Store(true)
	close(l.stopped)
	working.Wait()
	if err := errors.Join(errors.Join(errs...), context.Cause(ctx)); err != nil {
		return 0, false, err
	}

	if took < min(e.window, minWindow) {
		return 0, lasted, errWindowTooShort
	}
	l.cpuPerOperation = microseconds(cpu.Microseconds()) / microseconds(max(done, 1))
	return rate(float64(done) / took.Seconds()), lasted, nil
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

// measure returns the rate of an operation. Set takes if the operation consumes messages, so that they are stored in
// advance. If they run out during the window, measure retries with four times as many, up to maxPrefillBytes.
func (l *load) measure(ctx context.Context, e *env, takes bool, do operation) (rate, error) {
	most := max(int64(maxPrefillBytes/len(l.msg.body)/len(l.sessions)), 8)
	for {
		if err := l.prefillQueues(takes, most); err != nil {
			return 0, err
		}
		perSecond, lasted, err := l.runClosedLoop(ctx, e, l.sessions, do)
		hadEnough := lasted && !l.starved()
		canStoreMore := takes && l.prefillPerSession < most
		failed := err != nil && !errors.Is(err, errWindowTooShort)
		if hadEnough || !canStoreMore || failed {
			return perSecond, err
		}
		l.prefillPerSession = min(4*l.prefillPerSession, most)
	}
}

// remaining returns how many messages were stored and not yet taken.
func (l *load) remaining() (n int64) {
	for _, s := range l.sessions {
		n += s.sent - s.taken
	}
	return n
}

// starved reports whether too few messages remain to fill every session's prefetch. Such sessions wait instead of ending the window,
// which would understate the rate.
func (l *load) starved() bool { return l.remaining() < l.prefetch()*int64(len(l.sessions)) }

// prefillQueues prepares the queues for a window. It drains them if the messages per session exceed the limit `most`. If
// `takes` is set, it then tops them up to l.prefillPerSession messages per session.
func (l *load) prefillQueues(takes bool, most int64) error {
	n := int64(len(l.sessions))
	there := l.remaining()
	if there > n*most {
		if err := l.eachSession((*session).drain); err != nil {
			return err
		}
		there = 0
	}
	return l.eachSession(func(s *session) error {
		if err := s.ackHeld(); err != nil || !takes {
			return err
		}
		if l.ordered() {
			return s.fill(l.prefillPerSession - (s.sent - s.taken))
		}
		return s.fill(l.prefillPerSession - there/n)
	})
}

package storage

import "time"

// At the memory limit, every enqueue waits for the checkpoint, which can take hundreds of milliseconds. The throttle
// keeps memory from getting there. When less than a quarter is free, the sessions that write fast share a rate that
// falls with the free memory. Other sessions are not delayed.
const (
	recordsPerThrottleCheck = 32               // records that a session stages between two checks of the throttle
	slowRecord              = time.Millisecond // every session is allowed one record in this time, and may save up for a second

	// The delay of a record is inversely proportional to the free memory: 256 µs with 1 MB free, and 512 µs with half
	// of that.
	delayTimesFreeBytes = 256 * time.Microsecond * 1_000_000

	minThrottle = time.Millisecond // a shorter delay is carried over to the next check
	maxThrottle = 50 * time.Millisecond
)

// burst is a session's side of the throttle.
type burst struct {
	recordsSinceCheck int64         // staged since the last check
	spent             time.Duration // how far the session has used its slowRecord allowance, measured from the store's start
}

// throttle delays a session that writes fast while memory is short, so that memory does not reach the limit at which
// every enqueue must wait. Call it before a request that takes memory.
func (sess *Session) throttle() {
	records := sess.burst.recordsSinceCheck
	if records < recordsPerThrottleCheck {
		return
	}

	// Each session may write at a modest rate without any delay.
	now := time.Since(sess.store.start)
	if overdrawn := sess.burst.spendAllowance(now); !overdrawn {
		return
	}

	// Faster sessions share a rate that falls with the free memory.
	delay, memoryFreedCh := sess.store.admission.chargeBurst(records, now)
	if delay < minThrottle { // too short to sleep; it carries over to the next check
		return
	}

	sess.sleepThrottled(delay, memoryFreedCh)
}

// sleepThrottled waits for delay or until freed is closed, and counts the session as throttled meanwhile.
func (sess *Session) sleepThrottled(delay time.Duration, freed <-chan struct{}) {
	limiter := sess.store.admission
	limiter.throttleDelays.Add(1)
	limiter.throttled.Add(1)
	defer limiter.throttled.Add(-1)

	sess.notifyWillBlock()

	// Write the session's records before sleeping, because others may wait for them. If that fails, the request meets
	// the error in its next step.
	if err := sess.store.awaitApplied(&sess.pending); err != nil {
		return
	}

	select {
	case <-freed:
	case <-time.After(delay):
	}
}

// spendAllowance charges the records since the last check to the session's allowance, which grows with the clock and
// holds at most a second. Only a session that has overdrawn it is charged to the shared rate.
func (b *burst) spendAllowance(now time.Duration) (overdrawn bool) {
	cost := time.Duration(b.recordsSinceCheck) * slowRecord
	spentUpTo := max(b.spent+cost, now-time.Second)

	b.recordsSinceCheck = 0
	b.spent = min(spentUpTo, now) // an overdraft is not carried over
	return spentUpTo > now
}

// throttleGet delays a fast worker while memory is short, because its acks take memory until the tree has them. It
// applies only while acks use over a quarter of the limit, so that producers do not slow down workers.
func (sess *Session) throttleGet() {
	ackBytes := sess.store.admission.staleBytes.Load()
	memoryLimit := sess.store.admission.memoryLimit.Load()
	if ackBytes > memoryLimit/4 {
		sess.throttle()
	}
}

// throttleThreshold returns the free memory below which the throttle begins.
func throttleThreshold(limit int64) int64 { return limit / 4 }

// chargeBurst returns how long a fast session should pause after writing this many records. The pause gives a
// checkpoint time to free memory, and may end early when freed is closed. now is the time since the store's start.
func (a *admission) chargeBurst(records int64, now time.Duration) (delay time.Duration, freed <-chan struct{}) {
	limit := a.memoryLimit.Load()
	free := max(1, limit-a.memoryUsed.Load())
	threshold := throttleThreshold(limit)
	if free >= threshold {
		return 0, nil
	}
	if a.checkpointFailed.Load() || !a.lag.checkpointerRunning.Load() {
		return 0, nil // waiting would free no memory
	}

	a.mu.Lock()
	defer a.mu.Unlock()

	if a.exhausted { // no checkpoint can free memory, so a delay would not help
		return 0, nil
	}

	a.wakeCheckpointer.notify()

	// The less memory is free, the more each record costs. Subtract the cost at the threshold, so that the delay grows
	// from zero instead of setting in with a jump.
	delayAtThreshold := delayTimesFreeBytes / time.Duration(threshold)
	unshiftedDelay := delayTimesFreeBytes / time.Duration(free)
	delayPerRecord := min(unshiftedDelay-delayAtThreshold, maxThrottle)

	// Start this pause where those of the other sessions end, so that more sessions do not get a higher total rate.
	start := max(a.throttledUntil, now)
	charge := time.Duration(min(records, messagesPerStep)) * delayPerRecord
	a.throttledUntil = min(start+charge, now+maxThrottle)
	return a.throttledUntil - now, a.freed
}

// runBackgroundBatch runs one batch of background work with the index locked. After a long one, it leaves the lock to
// the clients for a while. Otherwise each command of a pipeline would wait for a whole batch.
//
// It does not pause unless the background loops run: during startup or an offline command, there are no clients.
func (cm *committer) runBackgroundBatch(work func()) {
	cm.lockIndex()
	began := time.Now()
	work()
	cm.unlockIndex()

	held := time.Since(began)
	if held > longBatch && cm.admission.lag.checkpointerRunning.Load() {
		time.Sleep(min(held, maxBatchPause))
	}
}

const longBatch, maxBatchPause = 500 * time.Microsecond, 2 * time.Millisecond

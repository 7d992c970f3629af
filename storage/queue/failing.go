package queue

import (
	"strings"
	"time"
	"unsafe"

	"qserver/jobs/errorclass"
)

// This file decides when a queue is failing; problems, metrics and alerts report its verdict. Either of two signs
// suffices, once it has lasted failingAfter:
//
//   - The failure rate is high. It takes many attempts to tell that from chance.
//   - Nearly every attempt fails, which a few attempts show. Each failure raises a score and each success lowers it.
//
// Time alone clears neither, so a long backoff hides nothing.

const (
	highRate            = 0.3    // a failure rate is high from here on
	lowRate             = 0.2    // a rate stays high until it falls below this, so that the verdict does not flap
	minFailuresForAlarm = 10     // the least weight of the failures in a high rate
	recoveryRun         = 6      // the fewest successes in a row that end a high rate early; see countSuccess
	longestRun          = 10_000 // successes are counted up to here; the rate is low long before

	failingScore = 5
	maxScore     = 20 // six successes bring it below failingScore

	failingAfter  = 10_000  // ms: a short burst is not reported
	spinningAfter = 3_000   // ms: replaces failingAfter while a job spins, because it starves the others
	streakIdle    = 900_000 // ms without an attempt or a retry after which a streak is over
	dyingIdle     = 60_000  // ms: replaces streakIdle once only dead letters are left
	finishedIdle  = 300_000 // ms: replaces streakIdle once the workers have finished every job

	stragglers = 100 // old retries that a healthy queue may have; see isStraggler

	streakCost             = int64(unsafe.Sizeof(streak{})) // without its error texts
	maxTotalErrorTextBytes = 3 << 19                        // of all streaks; further errors are not named
)

// SpinAttempts is the number of attempts from which a job that is retried without a delay is said to spin.
const SpinAttempts = 5

// streak is a period in which a queue has a score, or a failure rate of at least lowRate. Times are Unix ms.
// Every queue may have one, so it is kept small.
type streak struct {
	failureScore                  int8
	rateAlarm                     bool   // the failure rate is high
	failuresUntilRearm            int8   // failures that it takes to make the rate high again after a recovery
	hasAcks                       bool   // workers have acked a job in this streak
	successRun, longestSuccessRun uint16 // successes since the last failure, and the most between two failures

	failures   int64
	since      int64 // of the first failure
	noticedAt  int64 // when this server saw the score or the rate rise
	lastActive int64 // of the last failure, or when a retry last came due

	texts  string    // the three most frequent errors, by the space-saving algorithm; joined to save two string headers
	starts [2]uint16 // offsets of the second and third error in texts
	counts [3]uint16

	spinAttempts uint32 // of spinID
	spinID       uint64 // the last job that was seen to spin, or 0
}

// noteOutcome records whether msg, whose delivery has ended, is spinning: failing again and again, and being retried
// without a delay. s may be nil.
func (s *streak) noteOutcome(msg *Message, result outcome) {
	if s == nil {
		return
	}

	retriedAtOnce := result.delay == 0 && !result.dead && !result.removed
	keepsFailing := result.failure && msg.Deliveries >= SpinAttempts

	switch {
	case retriedAtOnce && keepsFailing:
		s.spinID = msg.ID
		s.spinAttempts = msg.Deliveries
	case !retriedAtOnce && s.spinID == msg.ID:
		s.spinID = 0
	}
}

// hasSpinningJob reports whether a job that kept failing without a delay in this period is still ready or reserved.
func (ix *Index) hasSpinningJob(period *streak) bool {
	_, ready := ix.memory.releasedAt[period.spinID]
	return ready || ix.reservedByID[period.spinID] != nil
}

// Health describes work that a queue is not getting done.
type Health struct {
	Retrying     int64  // delayed messages that have a failed attempt or were given back
	Unreadable   int64  // corrupt messages, which are also counted as reserved
	FailingSince int64  // Unix ms; 0 unless the queue is failing
	Failures     int64  // failed attempts that this server has seen since FailingSince
	TopError     string // the most frequent error since FailingSince, as errorclass.Of returns it

	SpinningJob      uint64 // ID of a job of a failing queue that keeps failing and is retried without a delay, or 0
	SpinningAttempts int64  // the failed attempts of SpinningJob

	FailureRate float64 // the failed share of recent attempts, 0 to 1; 0 for an idle queue that is not failing
	RateWeight  float64 // the weight of FailureRate in a mean over queues: about the attempts of the last minutes

	GroupsFull bool          // see Index.GroupsFull
	HeldGroups int64         // retries that hold an ordered group
	HeldAge    time.Duration // of the oldest ready message behind a retry that holds its group

	RestingGroups    int64 // groups that group_rate allows no delivery now
	GroupRateLimited bool  // GroupsFull is true, and the end of a rest will change that
	GroupsResumedAt  int64 // Unix ms up to which rests explain a lack of acks, or 0
}

// HealthOf describes the work that q is not getting done: blocked message groups, unreadable messages, pending retries
// and failing jobs. now is in Unix ms.
func (ix *Index) HealthOf(q *Queue, now int64) Health {
	health := Health{Unreadable: q.unreadable}
	if q.groups != nil {
		health.GroupsFull = ix.GroupsFull(q) // all ready messages wait behind their groups' limits or rates
		health.RestingGroups = q.groups.restingCount()
		health.GroupRateLimited = health.GroupsFull && q.awaitsGroupRate()
		health.GroupsResumedAt = q.groups.rests.resumedAt
		if health.GroupRateLimited && q.unackedRests() < maxUnackedRests {
			health.GroupsResumedAt = now
		}

		// A group is held while it waits for the retry of one of its messages.
		health.HeldGroups = q.groups.blockingRetries
		health.HeldAge = q.blockedGroupAge(now)
	}

	stats := q.consumers
	if stats == nil {
		return health
	}

	health.Unreadable += int64(stats.quarantined) // those found unreadable during a delivery
	if stats.retries != nil {
		health.Retrying = int64(stats.retries.byDue.Len())
	}

	// A streak is a period of failures. It is reported only if it is long and severe enough.
	if period := stats.streak; period != nil && ix.isFailing(q, period, now) {
		health.FailingSince = period.since
		health.Failures = period.failures
		health.TopError = period.topError()
		if ix.hasSpinningJob(period) { // one that keeps failing, and is retried without a delay
			health.SpinningJob = period.spinID
			health.SpinningAttempts = int64(period.spinAttempts)
		}
	}

	// Leave out the old failure rate of an idle queue, unless the queue still counts as failing.
	rateIsRecent := now-stats.failureRate.updatedAt < streakIdle
	if health.FailingSince != 0 || rateIsRecent {
		health.FailureRate = stats.failureRate.failedFraction()

		// In an average over queues, each rate is weighted by the number of recent attempts.
		health.RateWeight = stats.failureRate.attempts * stats.failureRate.decayFactor(now)
	}
	return health
}

// blockedGroupAge returns the age at now of q's oldest ready message whose group is blocked by a retry, or 0.
func (q *Queue) blockedGroupAge(now int64) time.Duration {
	hasCold := q.ColdReady() > 0
	since := q.groups.blockedAges.oldest(hasCold)
	if since == 0 {
		return 0
	}

	return time.Duration(max(0, now-since)) * time.Millisecond
}

// isFailing reports whether to flag q as failing at now, in Unix ms. Its current period of failures must be severe,
// have lasted long enough, and still affect jobs.
func (ix *Index) isFailing(q *Queue, period *streak, now int64) bool {
	severe := period.rateAlarm || period.failureScore >= failingScore
	if !severe && q.totals.Acked > 0 { // a queue that has never had an ack needs only one failure
		return false
	}

	// A job that keeps failing without a delay (spins) starves the others, so it is reported sooner.
	elapsed := now - period.noticedAt
	longEnough := elapsed >= failingAfter || (elapsed >= spinningAfter && ix.hasSpinningJob(period))
	if !longEnough {
		return false
	}

	// The failures matter while jobs are left to run. Severe ones also matter for a while after the last job.
	idle := now - period.lastActive
	due := q.totals.Live - q.delayedCount()
	hasDueJobs := due > 0 && idle < streakIdle
	diedRecently := q.totals.Dead > q.deadExpired() && idle < dyingIdle
	ackedRecently := period.hasAcks && now-q.consumers.failureRate.updatedAt < finishedIdle
	recentlySevere := severe && (diedRecently || ackedRecently)
	return q.hasRetries(ix.now) || hasDueJobs || recentlySevere
}

// hasRetries reports whether q has a pending retry, or may have one that is not tracked.
func (q *Queue) hasRetries(now int64) bool { return q.retries() != nil || !q.tracksAllRetries(now) }

// isStraggler reports whether a restored retry, last delivered at the given Unix ms, is no evidence that q is failing.
// The order of failures and acks is not stored, and a healthy queue collects a few retries with long backoffs.
func (q *Queue) isStraggler(delivered, now int64) bool {
	retries := q.retries()
	isRecent := now-delivered < streakIdle
	if isRecent || retries == nil {
		return false
	}

	const acksPerRetry = 10
	maxHealthyRetries := min(stragglers, q.totals.Acked/acksPerRetry)
	return int64(retries.byDue.Len()) <= maxHealthyRetries
}

// streak returns q's current period of failures, or nil if there is none.
func (q *Queue) streak() *streak {
	if q.consumers == nil {
		return nil
	}
	return q.consumers.streak
}

// failureTracker maintains the failure rate, the streak and the retries of each queue. Its times are Unix ms.
type failureTracker struct {
	retryBytes int64 // of all retrySets
	allocator  *queueMemory
	stats      *statistics
}

// countFailure counts a failed attempt of q, and returns q's current period of failures. errorText may be empty.
func (ft *failureTracker) countFailure(q *Queue, errorText []byte, now int64) *streak {
	ft.allocator.ensureConsumers(q)
	q.consumers.FailedAttempts++
	ft.stats.FailedAttempts++
	return ft.addToRateAndStreak(q, errorText, now)
}

// replayFailure counts a failed attempt that a record of another server or run reports, so that a new leader knows the
// streak. The activity counters cover only the time since the server started, so they omit records replayed during
// recovery.
func (ix *Index) replayFailure(q *Queue, errorText []byte) *streak {
	if ix.isReplica {
		return ix.failures.countFailure(q, errorText, ix.now)
	}
	return ix.failures.addToRateAndStreak(q, errorText, ix.now)
}

// addToRateAndStreak adds a failed attempt to q's failure rate and to its current period of failures, which it returns.
// It raises the alarm if the rate is high. It leaves the activity counters alone.
func (ft *failureTracker) addToRateAndStreak(q *Queue, errorText []byte, now int64) *streak {
	period := ft.extendStreak(q, errorText, now)
	rate := &q.consumers.failureRate
	rate.add(now, true /* failed */)

	// After a recovery the rate may still be high, so it takes several new failures to raise the alarm again.
	period.failuresUntilRearm = max(0, period.failuresUntilRearm-1)
	rateIsHigh := rate.failed >= minFailuresForAlarm && rate.failedFraction() >= highRate
	if period.failuresUntilRearm == 0 && rateIsHigh {
		period.rateAlarm = true
	}
	return period
}

// extendStreak adds a failed attempt to q's streak, the record of its current period of failures, and returns the
// streak. It starts a new one if there is none, or if q has been idle for streakIdle and has no retry pending. now is
// in Unix ms.
func (ft *failureTracker) extendStreak(q *Queue, errorText []byte, now int64) *streak {
	ft.allocator.ensureConsumers(q) // allocates q.consumers, which has the queue's statistics
	period := q.streak()
	if period == nil || q.streakWentIdle(period, now) {
		ft.endStreak(q)
		period = &streak{since: now}
		q.consumers.streak = period
		ft.allocator.statistics += streakCost // bytes of memory
	}

	period.addFailure(now)

	if len(errorText) > 0 {
		errorClass, _ := errorclass.Of(errorText)
		ft.countError(period, errorClass)
	}
	return period
}

// streakWentIdle reports whether q's period of failures is over: q has been idle for streakIdle and has no retry
// pending.
func (q *Queue) streakWentIdle(period *streak, now int64) bool {
	lastActive := max(period.lastActive, q.consumers.failureRate.updatedAt)
	return now-lastActive >= streakIdle && !q.hasRetries(now)
}

// addFailure raises the score of s for an attempt that failed at now, and ends its run of successes.
func (s *streak) addFailure(now int64) {
	// A queue is reported as failing only once its score or its failure rate has been raised for some time. If both had
	// returned to normal, that time starts over.
	if s.failureScore == 0 && !s.rateAlarm {
		s.noticedAt = now
	}

	s.failureScore = min(s.failureScore+1, maxScore)
	s.lastActive = now

	s.longestSuccessRun = max(s.longestSuccessRun, s.successRun)
	s.successRun = 0
	s.failures++
}

// countSuccess records a successful job of q at now, in Unix ms. It lowers the queue's failure rate and, if the queue
// is in a period of failures (a streak), checks whether it has recovered.
func (ft *failureTracker) countSuccess(q *Queue, now int64) {
	ft.allocator.ensureConsumers(q) // q.consumers may still be nil on a replica, which makes no deliveries
	stats := q.consumers
	stats.LastAcked = now // also for a get that acks at once
	stats.failureRate.add(now, false /* failed */)

	period := stats.streak
	if period == nil {
		return
	}
	period.addSuccess() // lowers period.failureScore, which each failure raises

	// Recovery has two stages. First the alarm about a high failure rate is cleared. The rate falls slowly, so many
	// successes in a row suffice too.
	rateIsLow := stats.failureRate.failedFraction() < lowRate
	if period.rateAlarm && (rateIsLow || period.hasLongSuccessRun()) {
		period.rateAlarm = false
		period.failuresUntilRearm = minFailuresForAlarm // only this many new failures can raise it again
	}

	// The streak itself ends once both the rate and the score are back to normal.
	if rateIsLow && period.failureScore == 0 {
		ft.endStreak(q)
	}
}

// addSuccess lowers the score of s, and extends its run of successes.
func (s *streak) addSuccess() {
	s.failureScore -= (s.failureScore + 4) / 5 // a fifth, rounded up so that the score reaches 0
	s.successRun = min(s.successRun+1, longestRun)
	s.hasAcks = true
}

// hasLongSuccessRun reports whether the current run of successes is long, and twice as long as any other in s. That
// shows a recovery sooner than the failure rate, which takes minutes to fall after a fix.
func (s *streak) hasLongSuccessRun() bool {
	return s.successRun >= max(recoveryRun, 2*s.longestSuccessRun)
}

// endStreak ends q's current period of failures, if any, and stops counting its memory.
func (ft *failureTracker) endStreak(q *Queue) {
	period := q.streak()
	if period == nil {
		return
	}

	q.consumers.streak = nil
	ft.allocator.errorTextBytes -= period.textBytes()
	ft.allocator.statistics -= streakCost
}

func (s *streak) textBytes() int64 { return int64(len(s.texts)) }

// errors returns the three most frequent errors of s, which are stored as one string. Unused entries are empty.
func (s *streak) errors() [3]string {
	secondStart := s.starts[0]
	thirdStart := s.starts[1]
	return [3]string{s.texts[:secondStart], s.texts[secondStart:thirdStart], s.texts[thirdStart:]}
}

// setError replaces one of the errors. The limit on an error class keeps their offsets within 16 bits.
func (s *streak) setError(index int, text string) {
	texts := s.errors()
	texts[index] = text
	s.texts = strings.Join(texts[:], "")

	secondStart := len(texts[0])
	thirdStart := secondStart + len(texts[1])
	s.starts = [2]uint16{uint16(secondStart), uint16(thirdStart)}
}

// countError counts one occurrence of the error text, so that a failing queue can report its most frequent error.
//
// To save memory, period tracks only three texts, and the counts are estimates. A new text replaces the rarest one. It
// inherits that count, because it may have been seen and replaced before. It is ignored if the texts of all queues
// would take too much memory.
func (ft *failureTracker) countError(period *streak, text []byte) {
	index := period.slotForError(text)
	oldText := period.errors()[index]
	addedBytes := int64(len(text) - len(oldText))
	if addedBytes > 0 && ft.allocator.errorTextBytes+addedBytes > maxTotalErrorTextBytes {
		return
	}

	ft.allocator.errorTextBytes += addedBytes
	if oldText != string(text) {
		period.setError(index, string(text))
	}

	period.counts[index]++

	// Halve all counts now and then, so that old errors fade.
	const halveAt = 512
	if period.counts[index] == halveAt {
		for i := range period.counts {
			period.counts[i] /= 2
		}
	}
}

// slotForError returns the index of text among the errors of s, or else that of the least frequent one.
func (s *streak) slotForError(text []byte) int {
	rarest := 0
	for i, known := range s.errors() {
		if known == string(text) {
			return i
		}
		if s.counts[i] < s.counts[rarest] {
			rarest = i
		}
	}
	return rarest
}

// forgetError removes text from the most frequent errors of a period of failures.
func (ft *failureTracker) forgetError(period *streak, text string) {
	for i, known := range period.errors() {
		if known == text {
			period.setError(i, "")
			period.counts[i] = 0
			ft.allocator.errorTextBytes -= int64(len(text))
		}
	}
}

// topError returns the most frequent error of s, or "" if none is known.
func (s *streak) topError() (top string) {
	topCount := uint16(0)
	for i, count := range s.counts {
		if count > topCount {
			top = s.errors()[i]
			topCount = count
		}
	}
	return top
}

// CountRefusal counts an enqueue that a size limit refused. q is nil if the queue does not exist.
func (ix *Index) CountRefusal(q *Queue) {
	ix.stats.Refused++
	ix.stats.LastRefused = ix.now

	if q != nil {
		ix.catalog.bytes.ensureConsumers(q) // allocates q.consumers, which also has the counters about producers
		q.consumers.Refused++
		q.consumers.LastRefused = ix.now
	}
}

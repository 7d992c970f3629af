package attempts

import (
	"time"

	"qserver/internal/apitypes"
	"qserver/internal/histogram"
)

// row holds the statistics of one job class in one queue. Classes.mu guards it. The classes of a queue that have no
// row of their own share an "other" row, which has neither a streak nor a series.
type row struct {
	rowKey
	total, beforeDeploy, sinceDeploy periodStats // all attempts, the baseline before the last mark, and the attempts since that mark
	lastAttempt                      int64       // Unix ms of the last attempt
	earlierAttempts                  int64       // attempts before the class had this row
	failedRunMS                      float64     // the run time that total omits
	streak                           streak
	series                           series
}

// isOther reports whether r is the row shared by those of a queue's classes that have none of their own.
func (r *row) isOther() bool { return r.class.text == "" }

// isObsolete reports whether the class has not run for so long that its row is the first to be evicted.
func (r *row) isObsolete(now int64) bool { return now-r.lastAttempt >= obsoleteAfter }

// add counts a finished attempt in the row's totals, and in its figures since the last deploy. deployedAt is the time
// of that deploy, in Unix ms.
func (r *row) add(attempt *Ended, failed bool, deployedAt int64) {
	r.lastAttempt = attempt.Time
	if attempt.dropped() { // the job's framework skipped it
		r.total.skipped++
		r.sinceDeploy.skipped++
		return
	}

	// The "other" row mixes several classes, so it has no failure streak or history.
	if !r.isOther() {
		r.streak.add(attempt.Time, failed)
		firstSinceDeploy := r.sinceDeploy.count() == 0
		r.series.add(attempt, failed, firstSinceDeploy, deployedAt)
	}

	r.total.add(attempt, failed)
	r.sinceDeploy.add(attempt, failed)
	if failed {
		r.failedRunMS += milliseconds(attempt.Run)
	}
}

// weight ranks rows for eviction, lowest first. It is usually the class's number of attempts. A failing class has the
// highest weight, because evicting it would end its alert.
func (r *row) weight(now int64) int64 {
	switch {
	case r.streak.failing(now):
		return maxWeight
	case r.isObsolete(now):
		return 1
	}
	return r.earlierAttempts + r.total.count() + r.total.skipped
}

// stats returns the row's totals. now, in Unix ms, decides whether the class still counts as failing.
func (r *row) stats(now int64) Stats {
	stats := Stats{
		Queue:        r.queue.name,
		Class:        r.class.text,
		Other:        r.isOther(),
		Succeeded:    r.total.succeeded,
		Failed:       r.total.failed,
		Skipped:      r.total.skipped,
		WaitSeconds:  r.total.waitMS / 1000,
		RunSeconds:   r.total.run.Sum + r.failedRunMS/1000,
		FailedInARow: r.streak.failures,
	}

	if r.streak.failing(now) {
		stats.FailingSince = r.streak.first
	}
	return stats
}

// periodStats accumulates the attempts of one period.
type periodStats struct {
	succeeded, failed int64
	skipped           int64
	waitMS            float64
	run               histogram.Counts[uint64] // of successes, because early failures would make a broken class look fast
}

// count returns the number of attempts that ran, which excludes skipped ones.
func (f *periodStats) count() int64 { return f.succeeded + f.failed }

// add counts a finished attempt and its wait. Its run time counts only if it succeeded.
func (f *periodStats) add(attempt *Ended, failed bool) {
	if failed {
		f.failed++
	} else {
		f.succeeded++
		f.run.Add(attempt.Run)
	}
	f.waitMS += milliseconds(attempt.Wait)
}

// summary returns the period's counts and timings in the form that the API reports.
func (f *periodStats) summary() apitypes.ClassFigures {
	return apitypes.ClassFigures{
		Succeeded:  f.succeeded,
		Failed:     f.failed,
		Skipped:    f.skipped,
		WaitMeanMS: mean(f.waitMS, f.count()),
		RunMeanMS:  mean(f.run.Sum*1000, f.succeeded),
		RunP95MS:   milliseconds(f.run.Quantile(0.95)),
	}
}

// mean returns the average of count values that add up to sum. It treats a count of 0 as 1, to avoid dividing by zero.
func mean(sum float64, count int64) float64 { return sum / float64(max(1, count)) }

func milliseconds(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }

// A job class keeps failing after manyFailures in a row, or after fewFailures that are spread over rareSpan. That ends with a success, or
// after twice the longest pause between the failures, so that the alert of a daily job lasts until its next run. Times are in ms.
const (
	manyFailures = 5
	failingAfter = 10_000 // as for a queue, a short burst is not reported
	fewFailures  = 3
	rareSpan     = 10 * 60_000
	minQuiet     = 3_600_000
	maxQuiet     = 48 * 3_600_000
)

// streak describes the failures since the last success.
type streak struct {
	failures     int64
	first, last  int64 // Unix ms
	longestPause int64
}

// add records an attempt that ended at now, in Unix ms. A failure extends the streak, and a success ends it.
func (s *streak) add(now int64, failed bool) {
	switch {
	case !failed:
		*s = streak{}
	case s.failures == 0:
		*s = streak{failures: 1, first: now, last: now}
	default:
		s.failures++
		s.longestPause = max(s.longestPause, now-s.last)
		s.last = now
	}
}

// failing reports whether the job class keeps failing: it has failed often or for long, and also recently.
func (s *streak) failing(now int64) bool {
	many := s.failures >= manyFailures && now-s.first >= failingAfter
	spreadOut := s.failures >= fewFailures && s.last-s.first >= rareSpan

	// Allow for the usual pause between runs, so that a daily job counts as failing until its next run.
	quietPeriod := max(2*s.longestPause, minQuiet)
	quietPeriod = min(quietPeriod, maxQuiet)
	recent := now-s.last < quietPeriod

	return (many || spreadOut) && recent
}

package history

import (
	"iter"
	"math"
	"slices"
	"strings"
	"time"
)

// Range is a span of time that ends now.
type Range int

// The ranges: 120 points of 30 seconds, 144 of 10 minutes, 168 of an hour.
const (
	Hour Range = iota
	Day
	Week
)

var ranges = [...]struct {
	step   time.Duration
	points uint64
}{Hour: {30 * time.Second, 120}, Day: {10 * time.Minute, 144}, Week: {time.Hour, 168}}

// stepAt returns the number of the step that contains t, counted from the Unix epoch.
func (timeRange Range) stepAt(t time.Time) uint64 {
	stepSeconds := uint64(ranges[timeRange].step / time.Second)
	return uint64(t.Unix()) / stepSeconds
}

// slot holds one time step of a range, with a row for each tracker. Each range is a ring buffer of slots. The step
// number identifies stale slots after a gap or a clock change.
type slot struct {
	step    uint64
	seconds float32 // how much of the step was sampled
	rows    []row   // in the order of Recorder.tracked, maybe fewer
}

// row holds one queue's values for a step. id identifies the queue, because its index may since have been reused.
type row struct {
	id     uint32
	values values
}

type values [columns]float32

// The columns of a row, in the order of the file. Those from colEnqueued to colRunCount are sums over the step, those
// from colReady to colOldestAge are maxima, and the waits are quantiles of the step's deliveries. colFailed and
// colHandled are sums that a slot's frame does not store; failures.go saves colFailed separately.
const (
	colEnqueued   = 0 // enqueued
	colAcked      = 1 // acked without a failure
	colRunSeconds = 2 // seconds from delivery to ack
	colRunCount   = 3 // number of acks included in colRunSeconds
	colReady      = 4
	colDead       = 5
	colWorkers    = 6
	colOldestAge  = 7 // ms
	colWaitP50    = 8 // ms that messages waited; 0: none was delivered
	colWaitP99    = 9
	colFailed     = 10 // attempts; NaN in a step that an earlier release recorded
	colHandled    = 11 // failures that were acked; only in memory
	columns       = 12

	slotColumns = colFailed
)

// isCounter reports whether a column is a sum over its step.
func isCounter(column int) bool { return column < colReady || column >= colFailed }

// The fixed indexes of Recorder.tracked. The server's row reuses the columns of queues: colReady holds bytes on disk,
// colDead holds bytes in memory, and colWaitP99 holds the commit latency.
const (
	allQueuesIndex = iota
	serverIndex
	firstQueue
)

// untracked replaces the index in Recorder.tracked for a queue whose history is not recorded.
const untracked = -1

// seriesColumn is a series and the column that it comes from.
type seriesColumn struct {
	name   string
	column int
}

var (
	queueSeries = []seriesColumn{{"in", colEnqueued}, {"out", colAcked}, {"ready", colReady}, {"dead", colDead},
		{"wait_p50_ms", colWaitP50}, {"wait_p99_ms", colWaitP99}, {"oldest_ms", colOldestAge},
		{"failed", colFailed}, {"failure_rate", colFailed}}
	serverSeries = []seriesColumn{{"disk_bytes", colReady}, {"memory_bytes", colDead}, {"commit_p99_ms", colWaitP99}}
)

// Series is a set of named time series with one value per step. The last step is still in progress. NaN means that a
// value is unknown or, for wait times, that nothing was delivered.
type Series struct {
	From   time.Time // when the first step began
	Step   time.Duration
	Values map[string][]float64
}

// Series returns the time series of a queue. in, out (successes) and failed (attempts) are rates per second, and
// failure_rate ranges from 0 to 1. ready, dead and oldest_ms are the maxima of each step. wait_p50_ms and wait_p99_ms
// are quantiles. All values are NaN for an untracked queue.
func (r *Recorder) Series(queue string, timeRange Range) Series {
	r.mu.Lock()
	defer r.mu.Unlock()

	index, ok := r.indexes[queue]
	if !ok {
		index = untracked
	}

	series := r.newSeries(timeRange)
	r.fill(series, timeRange, index, queueSeries)
	return series
}

// TotalSeries returns the time series of all queues together. Besides those that Series describes, it has the server's
// disk_bytes, memory_bytes and commit_p99_ms.
func (r *Recorder) TotalSeries(timeRange Range) Series {
	r.mu.Lock()
	defer r.mu.Unlock()

	series := r.newSeries(timeRange)
	r.fill(series, timeRange, allQueuesIndex, queueSeries)
	r.fill(series, timeRange, serverIndex, serverSeries)
	return series
}

// newSeries returns an empty Series that ends with the latest sample. The caller must hold r.mu.
func (r *Recorder) newSeries(timeRange Range) Series {
	step := ranges[timeRange].step
	firstStep := timeRange.stepAt(r.lastSampleAt) - ranges[timeRange].points + 1
	startSeconds := int64(firstStep) * int64(step/time.Second) // steps are counted from the Unix epoch

	return Series{
		From:   time.Unix(startSeconds, 0),
		Step:   step,
		Values: make(map[string][]float64),
	}
}

// fill adds the wanted time series of r.tracked[trackerIndex] to out. Steps without data are NaN, as are all steps if
// trackerIndex is untracked. The caller must hold r.mu.
func (r *Recorder) fill(out Series, timeRange Range, trackerIndex int, wanted []seriesColumn) {
	points := int(ranges[timeRange].points)
	for _, series := range wanted {
		out.Values[series.name] = slices.Repeat([]float64{math.NaN()}, points)
	}

	for i, recordedStep := range r.steps(timeRange, trackerIndex) {
		for _, series := range wanted {
			out.Values[series.name][i] = series.valueAt(recordedStep)
		}
	}
}

// valueAt returns the point of the series for a recorded step.
func (c seriesColumn) valueAt(point step) float64 {
	recorded := float64(point.values[c.column])
	if c.name == "failure_rate" {
		attempts := recorded + float64(point.values[colAcked])
		return recorded / attempts // NaN without attempts
	}

	switch c.column {
	case colEnqueued, colAcked, colFailed:
		return recorded / float64(point.seconds) // NaN if nothing but the first sample is there
	case colWaitP50, colWaitP99:
		if recorded == 0 { // nothing was measured
			return math.NaN()
		}
	}
	return recorded
}

// step is a row and how many seconds of its step were recorded.
type step struct {
	*row
	seconds float32
}

// steps yields the recorded steps of one tracker with their positions in the range, oldest first. The caller must hold
// r.mu while iterating.
func (r *Recorder) steps(timeRange Range, trackerIndex int) iter.Seq2[int, step] {
	return func(yield func(int, step) bool) {
		points := ranges[timeRange].points
		firstStep := timeRange.stepAt(r.lastSampleAt) - points + 1 // may wrap around near 1970; adding i wraps back

		for i := range points {
			stepNumber := firstStep + i
			stepSlot := &r.rings[timeRange][stepNumber%points]
			isStale := stepSlot.step != stepNumber
			hasRow := 0 <= trackerIndex && trackerIndex < len(stepSlot.rows)
			if isStale || !hasRow {
				continue
			}

			stepRow := &stepSlot.rows[trackerIndex]
			if stepRow.id != r.tracked[trackerIndex].id { // another queue had this index then
				continue
			}

			if !yield(int(i), step{row: stepRow, seconds: stepSlot.seconds}) {
				return
			}
		}
	}
}

// Recent describes a queue's recent activity. For a queue that is not among the 1,000 tracked ones, the rates cover
// only the latest sample, and Work, Ready and Workers are unknown.
type Recent struct {
	In, Out float64       // messages a second in the last minute: enqueued, acked without a failure
	Handled float64       // likewise, acked with a failure
	Work    time.Duration // mean time from delivery to ack in the last hour; 0: none was acked
	Ready   []int64       // ready messages over the last hour in 40 points; gaps repeat a value; nil: unknown
	Workers int64         // most consumers (working + waiting) at a time in the last hour
}

const backlogPoints = 40

// Recent returns a queue's recent activity, or the zero value for an unknown queue.
func (r *Recorder) Recent(queue string) Recent {
	r.mu.Lock()
	defer r.mu.Unlock()

	var latest counters
	byName := func(c counters, name string) int { return strings.Compare(c.name, name) }
	if i, found := slices.BinarySearchFunc(r.lastCounters, queue, byName); found {
		latest = r.lastCounters[i]
	}

	trackerIndex, ok := r.indexes[queue]
	if !ok {
		trackerIndex = untracked
	}
	return r.recent(trackerIndex, &latest)
}

// Total returns the recent activity of all queues together.
func (r *Recorder) Total() Recent {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.recent(allQueuesIndex, &r.all)
}

// recent summarizes the activity of r.tracked[index]: its rates in the last minute, and its backlog, run time and
// workers in the last hour. index is untracked for a queue without a history, which gets only the rates of the latest
// sample. The caller must hold r.mu.
func (r *Recorder) recent(index int, latest *counters) Recent {
	var hour hourSummary
	for position, measurements := range r.steps(Hour, index) { // the points of the last hour's chart, oldest first
		hour.add(position, measurements)
	}

	// The rates are per second. Jobs that were acked with a failure ("handled") are not part of ackRate.
	enqueueRate := latest.enqueueRate
	ackRate := latest.ackRate
	handledRate := latest.handledRate
	if seconds := hour.lastMinuteSeconds; seconds > 0 {
		enqueueRate = hour.lastMinute[colEnqueued] / seconds
		ackRate = hour.lastMinute[colAcked] / seconds
		handledRate = hour.lastMinute[colHandled] / seconds
	}

	backlogSeries := hour.backlogEndingWith(int64(latest.ready))
	peakWorkers := int64(hour.wholeHour[colWorkers]) // this column keeps the maximum
	return Recent{
		In:      float64(enqueueRate),
		Out:     float64(ackRate),
		Handled: float64(handledRate),
		Work:    hour.wholeHour.meanRunTime(),
		Ready:   backlogSeries,
		Workers: peakWorkers,
	}
}

// hourSummary adds up a tracker's steps of the last hour.
type hourSummary struct {
	wholeHour, lastMinute values
	lastMinuteSeconds     float32 // how much of that minute was sampled
	backlog               []int64 // each point is the most ready messages in several steps, or -1 without a sample
}

// add includes the step at the given position in the hour.
func (h *hourSummary) add(position int, recorded step) {
	const stepsPerMinute = 2
	const noData = -1
	stepsPerHour := int(ranges[Hour].points)

	// The backlog chart has fewer points than the hour has steps, so each point takes the maximum of several.
	if h.backlog == nil {
		h.backlog = slices.Repeat([]int64{noData}, backlogPoints)
	}
	point := position * backlogPoints / stepsPerHour
	h.backlog[point] = max(h.backlog[point], int64(recorded.values[colReady]))

	h.wholeHour.add(&recorded.values)
	inLastMinute := position >= stepsPerHour-stepsPerMinute
	if inLastMinute {
		h.lastMinute.add(&recorded.values)
		h.lastMinuteSeconds += recorded.seconds
	}
}

// backlogEndingWith returns the backlog without gaps and ending in the current count, or nil if no step was added.
func (h *hourSummary) backlogEndingWith(current int64) []int64 {
	if h.backlog == nil {
		return nil
	}

	h.backlog[backlogPoints-1] = current
	fillGaps(h.backlog)
	return h.backlog
}

// meanRunTime returns the mean time from delivery to ack, or 0 if nothing was acked.
func (v *values) meanRunTime() time.Duration {
	if v[colRunCount] > 0 {
		meanSeconds := float64(v[colRunSeconds]) / float64(v[colRunCount])
		return time.Duration(meanSeconds * float64(time.Second))
	}
	return 0
}

// fillGaps replaces each negative point with the one before it, or with 0 at the start.
func fillGaps(points []int64) {
	previous := int64(0)
	for i, point := range points {
		if point < 0 {
			points[i] = previous
		}
		previous = points[i]
	}
}

// add merges other into v. Counters are added up, and gauges keep their maximum.
func (v *values) add(other *values) {
	for column := range v {
		if isCounter(column) {
			v[column] += other[column]
		} else {
			v[column] = max(v[column], other[column])
		}
	}
}

package history

import (
	"cmp"
	"slices"
	"time"

	"qserver/internal/histogram"
	"qserver/storage"
)

// Once the Recorder is open, only the sampling goroutine (Run, or Replay before it) calls these functions and writes
// the trackers and counters. It therefore reads them without Recorder.mu, and takes that lock to change what queries
// read. The Source does its own locking.

// counters holds a queue's totals at one sample, from which the next sample computes differences.
type counters struct {
	name                 string
	enqueued, acked      uint32  // enqueued and acked so far, modulo 2^32
	enqueueRate, ackRate float32 // per second, since the previous sample
	ready                uint32

	failed, handled uint32 // failed attempts, and the part of acked that reported a failure
	handledRate     float32
}

// tracker holds the sampling state of one recorded queue. The first two trackers stand for the total of all queues and
// for the server.
type tracker struct {
	name      string
	id        uint32  // of the name
	peakScore float32 // its highest score, which decays over time

	// The remaining fields are updated by each sample.
	exists            bool // the store has the queue
	sample            values
	lastHistograms    storage.QueueTimes                    // the store's cumulative histograms
	hasLastHistograms bool                                  // lastHistograms is known
	waited            histogram.Counts[uint32]              // wait times since the previous sample
	stepWaits         [len(ranges)]histogram.Counts[uint32] // wait times in the newest step of each range
}

func newTracker(name string) tracker { return tracker{name: name, id: rowID(name)} }

// candidate is an untracked queue whose score may earn it a tracker.
type candidate struct {
	name    string
	score   float32
	sample  values
	created bool // it is new since the previous sample, so its histograms started at 0
}

// sample records the current state of source and the activity since the previous sample. elapsed is the time since
// then, or 0 for the first sample. Only one goroutine may sample. It takes r.mu, but never holds it while calling
// source, whose EachQueue must list the queues sorted by name.
func (r *Recorder) sample(source Source, now time.Time, elapsed time.Duration) {
	// Only the busiest queues have a tracker, which records their history. threshold is the activity score that another
	// queue must exceed to get one.
	_, threshold := r.nextTrackerIndex()

	isFirst := elapsed <= 0
	r.clearTrackers(isFirst)

	stats := source.Stats()
	totalCounters, totalValues := measureSince(&r.all, &stats.QueueStats, now, elapsed)
	r.tracked[allQueuesIndex].sample = totalValues
	r.tracked[serverIndex].sample = serverValues(&stats)

	queues, candidates := r.sampleQueues(source, now, elapsed, threshold)
	r.startTracking(topCandidates(candidates))
	r.sampleTimes(source, &stats)

	r.publishSample(totalCounters, queues, now, elapsed)
}

// clearTrackers discards the previous sample's values and, for a first sample, its histograms too.
func (r *Recorder) clearTrackers(isFirst bool) {
	for index := range r.tracked {
		tracked := &r.tracked[index]
		tracked.sample = values{}
		tracked.exists = false // until the new sample finds the queue
		if isFirst {
			tracked.hasLastHistograms = false
		}
	}
}

// serverValues returns the server's row, which reuses two columns of queues for the bytes on disk and in memory.
func serverValues(stats *storage.Stats) values {
	return values{
		colReady: float32(stats.LogBytes + stats.TreeBytes),
		colDead:  float32(stats.MemoryBytes),
	}
}

// publishSample adds the current sample to the history of the hour, the day and the week. It keeps the counters, from
// which the next sample computes differences.
func (r *Recorder) publishSample(total counters, queues []counters, now time.Time, elapsed time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()

	r.all = total
	r.spareCounters = r.lastCounters // the next sample reuses this slice
	r.lastCounters = queues

	// A sample taken exactly between two time steps describes the earlier one, so date it back slightly.
	backdate := min(elapsed, time.Nanosecond) // 0 for the first sample, which covers no time
	r.lastSampleAt = now.Add(-backdate)

	seconds := float32(elapsed.Seconds())
	for timeRange := range r.rings {
		r.record(Range(timeRange), seconds)
	}
}

// sampleQueues measures every queue. Only the queues in r.tracked have a history, and their measurements are stored
// there. So is the age of the oldest message overall. elapsed is the time since the last sample, or 0 for the first.
//
// It returns the counters of all queues, from which the next sample computes differences. It also returns the
// candidates for tracking: the untracked queues whose activity score exceeds threshold.
func (r *Recorder) sampleQueues(
	source Source, now time.Time, elapsed time.Duration, threshold float32,
) ([]counters, []candidate) {
	totalValues := &r.tracked[allQueuesIndex].sample
	allCounters := r.spareCounters[:0] // reuses the memory of an earlier sample
	previousCounters := countersCursor{rest: r.lastCounters}
	busiest := shortlist{threshold: threshold}

	source.EachQueue("", func(q *storage.QueueStats) bool {
		previous, sampledBefore := previousCounters.seek(q.Name)
		queueCounters, measured := measureSince(&previous, q, now, elapsed)
		allCounters = append(allCounters, queueCounters)
		totalValues[colOldestAge] = max(totalValues[colOldestAge], measured[colOldestAge])

		if index, isTracked := r.indexes[q.Name]; isTracked {
			r.tracked[index].sample = measured
			r.tracked[index].exists = true
			return true
		}

		isNewQueue := elapsed > 0 && !sampledBefore // the first sample cannot tell
		busiest.offer(candidate{
			name:    q.Name,
			score:   measured.score(float32(elapsed.Seconds())),
			sample:  measured,
			created: isNewQueue,
		})
		return true
	})

	return allCounters, busiest.candidates
}

// countersCursor finds the counters of queues in one pass over a list that is sorted by name.
type countersCursor struct{ rest []counters }

// seek returns the counters of the named queue, which must not sort before that of the previous call.
func (c *countersCursor) seek(name string) (counters, bool) {
	for len(c.rest) > 0 && c.rest[0].name < name {
		c.rest = c.rest[1:]
	}

	if len(c.rest) == 0 || c.rest[0].name != name {
		return counters{}, false
	}
	return c.rest[0], true
}

// shortlist collects the candidates with the highest scores.
type shortlist struct {
	candidates []candidate
	threshold  float32
}

// offer adds queue if its score exceeds the threshold.
func (s *shortlist) offer(queue candidate) {
	if queue.score > s.threshold {
		s.candidates = append(s.candidates, queue)
	}

	// At most maxQueues can win, so cut a long list. Later queues must beat the weakest that is left.
	if len(s.candidates) == 2*maxQueues {
		s.candidates = topCandidates(s.candidates)
		s.threshold = s.candidates[len(s.candidates)-1].score
	}
}

// sampleTimes updates the wait and run times of each tracked queue, and of all queues together. The tracker of the
// server itself records commit latency in place of wait times.
func (r *Recorder) sampleTimes(source Source, stats *storage.Stats) {
	totalTimes := storage.QueueTimes{Wait: to32Bit(&stats.Wait), Work: to32Bit(&stats.Work)}
	r.tracked[allQueuesIndex].updateTimes(totalTimes)

	commitTimes := storage.QueueTimes{Wait: to32Bit(&stats.Commit)}
	r.tracked[serverIndex].updateTimes(commitTimes)

	for index := firstQueue; index < len(r.tracked); index++ {
		times, _ := source.QueueTimes([]byte(r.tracked[index].name)) // empty if the queue has been removed
		r.tracked[index].updateTimes(times)
	}

	r.setLongestWaits(source)
}

// setLongestWaits sets the maximum of each tracker's wait histogram to the longest wait since the previous sample. The
// store's histograms have the maximum since startup, with which one old outlier would raise later quantiles.
func (r *Recorder) setLongestWaits(source Source) {
	names := make([]string, len(r.tracked))
	for index := firstQueue; index < len(names); index++ {
		names[index] = r.tracked[index].name
	}

	longestCommit, longestOfAll, longest := source.TakeLongest(names)
	longest[allQueuesIndex] = longestOfAll
	longest[serverIndex] = longestCommit // the server's tracker records commit latency as its wait

	// A maximum or median of 0 would mean unknown, and half of 1 ns would round to 0.
	const minWait = 2 * time.Nanosecond
	for index, wait := range longest {
		r.tracked[index].waited.Max = max(wait, minWait)
	}
}

// measureSince compares q with its counters at the previous sample. It returns the new counters, and the values
// to chart for the elapsed time. elapsed is 0 for the first sample, which has no differences or rates.
func measureSince(previous *counters, q *storage.QueueStats, now time.Time, elapsed time.Duration) (counters, values) {
	current := counters{
		name:     q.Name,
		enqueued: uint32(q.TotalItems),
		acked:    uint32(q.TotalAcked),
		ready:    uint32(q.Ready),
		failed:   uint32(q.FailedAttempts),
		handled:  uint32(q.TotalHandled),
	}
	measured := values{
		colReady:     float32(q.Ready),
		colDead:      float32(q.Dead),
		colWorkers:   float32(activeWorkers(q, now, elapsed)),
		colOldestAge: milliseconds(q.Age),
	}

	if elapsed <= 0 {
		return current, measured
	}

	measured[colFailed] = float32(counterIncrease(current.failed, previous.failed))
	measured[colHandled] = float32(counterIncrease(current.handled, previous.handled))
	measured[colEnqueued] = float32(counterIncrease(current.enqueued, previous.enqueued))

	// A handled failure is a job that failed but was acked. The store counts it as an ack, but the chart does not.
	acked := float32(counterIncrease(current.acked, previous.acked))
	measured[colAcked] = max(0, acked-measured[colHandled])

	seconds := float32(elapsed.Seconds())
	current.enqueueRate = measured[colEnqueued] / seconds
	current.ackRate = measured[colAcked] / seconds
	current.handledRate = measured[colHandled] / seconds
	return current, measured
}

// activeWorkers estimates how many workers a queue has, at a sample that covers the elapsed time.
func activeWorkers(q *storage.QueueStats, now time.Time, elapsed time.Duration) int64 {
	present := q.Working + q.Waiters

	// A worker that polls may be neither working nor waiting right now, but a recent delivery shows that there is one.
	deliveredRecently := !q.LastTaken.IsZero() && now.Sub(q.LastTaken) <= elapsed+time.Second
	if present == 0 && deliveredRecently {
		return 1
	}
	return present
}

// counterIncrease returns the increase of a counter that may wrap around. A decrease means that the queue was
// recreated, so that its counter restarted at 0.
func counterIncrease(current, previous uint32) uint32 {
	increase := current - previous // modulo 2^32, so a step from 2^32-1 to 1 gives 2
	restarted := int32(increase) < 0
	if restarted {
		return current
	}
	return increase
}

func milliseconds(d time.Duration) float32 { return float32(d.Seconds() * 1000) }

// updateTimes derives the wait and run times since the previous sample from the store's cumulative histograms.
func (t *tracker) updateTimes(times storage.QueueTimes) {
	t.waited = histogram.Counts[uint32]{}
	if t.hasLastHistograms {
		t.waited = histogramDelta(&times.Wait, &t.lastHistograms.Wait)
		runTimes := histogramDelta(&times.Work, &t.lastHistograms.Work)
		t.sample[colRunSeconds] = float32(runTimes.Sum)
		t.sample[colRunCount] = float32(runTimes.Total())
	}

	t.lastHistograms = times
	t.hasLastHistograms = true
}

// histogramDelta returns the difference between two readings of a cumulative histogram.
func histogramDelta(current, previous *histogram.Counts[uint32]) histogram.Counts[uint32] {
	delta := histogram.Counts[uint32]{Sum: current.Sum - previous.Sum, Max: current.Max}
	for i, count := range current.Buckets {
		delta.Buckets[i] = count - previous.Buckets[i]
		if int32(delta.Buckets[i]) < 0 {
			return *current // the queue was removed and recreated
		}
	}
	return delta
}

// to32Bit converts a histogram to 32-bit buckets, which may wrap around.
func to32Bit(wide *histogram.Counts[uint64]) (narrow histogram.Counts[uint32]) {
	narrow.Sum = wide.Sum
	narrow.Max = wide.Max
	for i, count := range wide.Buckets {
		narrow.Buckets[i] = uint32(count)
	}
	return narrow
}

// score ranks a queue for tracking: its ready and dead messages, plus its enqueues and acks per minute. seconds is the
// time that v covers.
func (v *values) score(seconds float32) float32 {
	score := v[colReady] + v[colDead]
	if seconds > 0 {
		trafficPerMinute := 60 * (v[colEnqueued] + v[colAcked]) / seconds
		score += trafficPerMinute
	}
	return score
}

// topCandidates sorts the candidates in place by descending score, and returns at most maxQueues of them.
func topCandidates(candidates []candidate) []candidate {
	slices.SortFunc(candidates, func(a, b candidate) int { return cmp.Compare(b.score, a.score) })
	keep := min(len(candidates), maxQueues)
	return candidates[:keep]
}

// nextTrackerIndex chooses a place in r.tracked for one more queue whose history is to be recorded. threshold is the
// activity score that the queue must exceed to take that place, or -1 if any queue may.
func (r *Recorder) nextTrackerIndex() (index int, threshold float32) {
	if len(r.tracked) < firstQueue+maxQueues {
		return len(r.tracked), -1
	}

	// A removed queue may return, as that of a nightly job does. It is evicted first only while such queues take over
	// half of the table.
	if quietest, removed := r.quietestRemovedQueue(); removed > maxQueues/2 {
		return quietest, -1
	}

	// Without this margin, two queues could keep evicting each other, and neither would have a history.
	quietest := r.quietestQueue()
	return quietest, 2 * r.tracked[quietest].peakScore
}

// quietestRemovedQueue counts the tracked queues that no longer exist, and finds the one with the lowest peak score.
func (r *Recorder) quietestRemovedQueue() (index, removed int) {
	for i := firstQueue; i < len(r.tracked); i++ {
		if r.tracked[i].exists {
			continue
		}

		if removed == 0 || r.tracked[i].peakScore < r.tracked[index].peakScore {
			index = i
		}
		removed++
	}
	return index, removed
}

// quietestQueue returns the index of the tracked queue with the lowest peak score.
func (r *Recorder) quietestQueue() int {
	quietest := firstQueue
	for i := firstQueue; i < len(r.tracked); i++ {
		if r.tracked[i].peakScore < r.tracked[quietest].peakScore {
			quietest = i
		}
	}
	return quietest
}

// startTracking starts to record the history of the candidate queues. Once the table is full, it takes only those that
// are busy enough to evict another queue. candidates must be sorted by descending score. It takes r.mu.
func (r *Recorder) startTracking(candidates []candidate) {
	r.mu.Lock()
	defer r.mu.Unlock()

	for _, queue := range candidates {
		index, threshold := r.nextTrackerIndex()
		if queue.score <= threshold {
			return
		}
		r.assignTracker(index, queue)

		// Save which queue now has this index, because the rows in the file carry no names.
		nameFrame := append(make([]byte, frameHeaderSize), queue.name...)
		r.scheduleWrite(nameOffset(index), finishFrame(nameFrame))
	}
}

// assignTracker gives queue the tracker at index, which is either new or taken from another queue. The caller must hold
// r.mu.
func (r *Recorder) assignTracker(index int, queue candidate) {
	if index == len(r.tracked) {
		r.tracked = append(r.tracked, tracker{})
	} else {
		delete(r.indexes, r.tracked[index].name)
	}

	tracked := newTracker(queue.name)
	tracked.peakScore = queue.score
	tracked.exists = true
	tracked.sample = queue.sample
	tracked.hasLastHistograms = queue.created // a new queue's histograms started empty, so the zero value is right

	r.tracked[index] = tracked
	r.indexes[queue.name] = index
}

// record adds the current sample, which covers the given seconds, to the history of the hour, the day or the week. The
// caller must hold r.mu.
func (r *Recorder) record(timeRange Range, seconds float32) {
	// A range is a ring buffer with a slot for each time step, and a slot has a row for each recorded queue. The sample
	// goes into the step in which it ended, so that no step includes later activity.
	step := timeRange.stepAt(r.lastSampleAt)
	slotIndex := step % ranges[timeRange].points
	stepSlot := &r.rings[timeRange][slotIndex]
	isNewStep := stepSlot.advanceTo(step, len(r.tracked))
	stepSlot.seconds += seconds

	for index := range r.tracked {
		tracked := &r.tracked[index]
		tracked.addToRow(&stepSlot.rows[index], timeRange)

		// Let the peak fade, so that a queue that was busy long ago can be evicted. A step of the week begins every
		// hour, so the peak halves in 34 hours.
		if isNewStep && timeRange == Week {
			tracked.peakScore *= 0.98
		}
		tracked.peakScore = max(tracked.peakScore, tracked.sample.score(seconds))
	}

	r.scheduleSlotWrite(timeRange, slotIndex)
}

// advanceTo prepares the slot to hold rowCount rows of a step, and reports whether it discarded another step for that.
func (s *slot) advanceTo(step uint64, rowCount int) bool {
	isNewStep := s.step != step
	if isNewStep {
		*s = slot{step: step, rows: s.rows[:0]}
	}

	if missing := rowCount - len(s.rows); missing > 0 {
		s.rows = append(s.rows, make([]row, missing)...)
	}
	return isNewStep
}

// scheduleSlotWrite queues a slot, the measurements of one time step, for saving. It is encoded as two checksummed
// frames: the slot itself, and its failure counts. The second repeats the checksum of the first, to show that they
// belong together. The caller must hold r.mu.
func (r *Recorder) scheduleSlotWrite(timeRange Range, slotIndex uint64) {
	current := &r.rings[timeRange][slotIndex]

	// Each frame reuses the buffer of the unsaved one that it replaces.
	slotAt := slotOffset(timeRange, slotIndex)
	slotFrame := current.encode(r.unsaved[slotAt][:0])
	r.scheduleWrite(slotAt, slotFrame)

	failuresAt := failuresOffset(timeRange, slotIndex)
	failuresFrame := current.encodeFailures(r.unsaved[failuresAt][:0], slotFrame)
	r.scheduleWrite(failuresAt, failuresFrame)
}

// addToRow adds the tracker's current sample to dst, its row in the newest step of a range.
func (t *tracker) addToRow(dst *row, timeRange Range) {
	// The row starts empty in a new step, and when another queue has taken over this index.
	if dst.id != t.id {
		*dst = row{id: t.id}
		t.stepWaits[timeRange] = histogram.Counts[uint32]{}
	}
	dst.values.add(&t.sample)

	if t.waited.Total() == 0 {
		return // no new wait times
	}

	// Quantiles cannot be added up, so merge the histograms of the step and compute them again.
	waited := &t.stepWaits[timeRange]
	waited.Max = max(waited.Max, t.waited.Max)
	for bucket, count := range t.waited.Buckets {
		waited.Buckets[bucket] += count
	}

	dst.values[colWaitP50] = milliseconds(waited.Quantile(0.5))
	dst.values[colWaitP99] = milliseconds(waited.Quantile(0.99))
}

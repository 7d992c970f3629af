package demo

import (
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"slices"
	"time"

	"qserver/admin/history"
	"qserver/storage"
	"qserver/storage/datadir"
)

// WritePast writes a simulated week of chart history into a data directory that no server has used yet.
func WritePast(dir string) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}

	recorder, err := history.Open(filepath.Join(dir, datadir.HistoryName), slog.New(slog.DiscardHandler))
	if err != nil {
		return err
	}

	shop := &past{}
	for _, q := range shopQueues {
		shop.queues = append(shop.queues, storage.QueueStats{Name: q.name})
	}
	shop.times = make([]storage.QueueTimes, len(shopQueues))

	// Record the last week coarsely, and then the last hour in detail.
	const week = 7 * 24 * time.Hour
	statsAt := func(at time.Time) history.Source { return shop.advanceTo(at) }
	now := time.Now()
	recorder.Replay(now.Add(-week), 5*time.Minute, statsAt)
	recorder.Replay(now.Add(-time.Hour), 30*time.Second, statsAt)

	return recorder.Close()
}

// past is a history.Source with the statistics of the healthy shop at some time before the demo.
type past struct {
	at     time.Time
	queues []storage.QueueStats // in the order of shopQueues
	times  []storage.QueueTimes
	totals storage.Stats
}

// advanceTo makes up the shop's statistics for a time before the demo began, so that the dashboard's charts have a
// history. The counters grow by the traffic since the previous call. It returns p.
func (p *past) advanceTo(at time.Time) *past {
	elapsedSeconds := at.Sub(p.at).Seconds()
	if p.at.IsZero() || elapsedSeconds < 0 { // the first sample of a series
		elapsedSeconds = 1
	}
	p.at = at

	p.simulateStorage(at)
	for i := range shopQueues {
		simulateCounts(&shopQueues[i], &p.queues[i], at, elapsedSeconds)
		p.sampleTimes(&shopQueues[i], &p.times[i], at)
	}
	p.totals.QueueStats = p.sumQueues()
	return p
}

// simulateStorage makes up the log's size, the memory in use and a commit time. The constants only have to look
// plausible on the dashboard.
func (p *past) simulateStorage(at time.Time) {
	load := loadFactor(at)
	p.totals.LogBytes = 4<<20 + int64(1e6*load)
	p.totals.MemoryBytes = int64(4e5 * load)

	commitTime := time.Duration(3e5 * (1 + 2*noise(at, "disk")))
	p.totals.Commit.Add(commitTime)
}

// sumQueues adds up the job counts of all queues.
func (p *past) sumQueues() (sum storage.QueueStats) {
	for i := range p.queues {
		stats := &p.queues[i]
		sum.FailedAttempts += stats.FailedAttempts
		sum.TotalItems += stats.TotalItems
		sum.TotalAcked += stats.TotalAcked
		sum.Ready += stats.Ready
	}
	return sum
}

// simulateCounts adds the jobs of the elapsedSeconds before at to a queue's statistics, and sets its gauges.
func simulateCounts(q *queue, stats *storage.QueueStats, at time.Time, elapsedSeconds float64) {
	// The number of jobs follows the time of day, give or take 15%.
	jitter := 0.85 + 0.3*noise(at, q.name)
	jobs := int64(q.perSecond * loadFactor(at) * elapsedSeconds * jitter)
	stats.TotalItems += jobs
	stats.TotalAcked = stats.TotalItems

	// Adding noise before truncating rounds at random, so that small rates do not always yield 0.
	failedShare := q.failureRate + q.retryRate/10
	failed := int64(float64(jobs)*failedShare + noise(at, q.name+"fails"))
	stats.FailedAttempts += failed

	stats.Ready = int64(3 * noise(at, q.name+"ready") * q.perSecond * q.meanRunTime.Seconds())
	stats.Waiters = int64(q.workers)
	stats.LastTaken = at
	stats.Age = time.Duration(stats.Ready) * q.meanRunTime
}

// sampleTimes adds enough samples for percentiles. Waits spread exponentially from about 0.1% to 20% of the queue's
// usual work time, and work times evenly from about 50% to 150%.
func (p *past) sampleTimes(q *queue, times *storage.QueueTimes, at time.Time) {
	const samples = 20
	jitter := 0.6 + 0.8*noise(at, q.name) // from 0.6 to 1.4

	for i := range samples {
		quantile := float64(i+1) / (samples + 1)
		wait := float64(q.meanRunTime) * 0.001 * math.Exp(5.5*quantile)
		work := float64(q.meanRunTime) * (0.5 + quantile)

		times.Wait.Add(time.Duration(wait * jitter))
		times.Work.Add(time.Duration(work))
		p.totals.Wait.Add(time.Duration(wait))
	}
}

// Stats returns the simulated totals of the whole server.
func (p *past) Stats() storage.Stats { return p.totals }

// EachQueue calls use for each queue whose name sorts after the given one, until use returns false.
func (p *past) EachQueue(after string, use func(*storage.QueueStats) bool) {
	for i := range p.queues {
		stats := &p.queues[i]
		if stats.Name <= after {
			continue
		}
		if !use(stats) {
			return
		}
	}
}

// QueueTimes returns the simulated wait and work times of the named queue, and reports whether it exists.
func (p *past) QueueTimes(name []byte) (storage.QueueTimes, bool) {
	i := slices.IndexFunc(p.queues, func(q storage.QueueStats) bool { return q.Name == string(name) })
	if i < 0 {
		return storage.QueueTimes{}, false
	}
	return p.times[i], true
}

// TakeLongest returns the longest simulated times since the last call: of a commit, of a wait in any queue, and of a
// wait in each of the given queues.
func (p *past) TakeLongest(queues []string) (commit, wait time.Duration, waits []time.Duration) {
	for _, name := range queues {
		times, _ := p.QueueTimes([]byte(name))
		waits = append(waits, times.Wait.RecentMax)
	}
	commit = p.totals.Commit.RecentMax
	wait = p.totals.Wait.RecentMax

	p.totals.Commit.RecentMax = 0
	p.totals.Wait.RecentMax = 0
	for i := range p.times {
		p.times[i].Wait.RecentMax = 0
	}
	return commit, wait, waits
}

// loadFactor returns the load factor for a time of day. It averages about 1, and peaks at noon and in the evening.
func loadFactor(at time.Time) float64 {
	hour := float64(at.Hour()) + float64(at.Minute())/60
	bellCurve := func(peakHour, width float64) float64 {
		hoursFromPeak := math.Mod(hour-peakHour+36, 24) - 12 // from -12 to 12, wrapping at midnight
		return math.Exp(-hoursFromPeak * hoursFromPeak / width)
	}

	const baseLoad = 0.45
	eveningPeak := 1.3 * bellCurve(21, 9)
	noonPeak := 0.8 * bellCurve(12.5, 8)
	return baseLoad + eveningPeak + noonPeak
}

// noise returns a pseudorandom number from 0 to 1 that depends only on the time and the name.
func noise(at time.Time, name string) float64 {
	const stepSeconds = 30 // the result is constant for this long
	hash := float64(at.Unix() / stepSeconds)

	// Mix in the name. The constants are arbitrary.
	for _, char := range name {
		hash = math.Mod(hash*31.7+float64(char), 1e6)
	}

	// This is the sine hash known from shaders: the fractional part of a magnified sine looks random.
	hash = math.Sin(hash) * 43758.5453
	return hash - math.Floor(hash)
}

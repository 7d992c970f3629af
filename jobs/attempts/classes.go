package attempts

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"time"

	"qserver/internal/apitypes"
)

// sameDeploy is the time, in ms, within which a further mark keeps the baseline of the previous one. Deploy scripts often set one per
// host or step.
const sameDeploy = 5 * 60_000

// Classes holds statistics by queue and job class, in at most 4 MiB. It is safe for concurrent use. Deliveries take
// its lock while they hold the store's, so readers must hold it only briefly.
type Classes struct {
	now func() time.Time

	mu    sync.Mutex
	since int64
	table
	mark       *apitypes.Mark
	deployedAt int64 // Unix ms
}

// NewClasses returns empty statistics that start at the current time.
func NewClasses() *Classes {
	return &Classes{
		now:        time.Now,
		since:      time.Now().UnixMilli(),
		names:      names{byText: map[string]*name{}},
		queues:     map[string]*queueRows{},
		rows:       map[rowKey]*row{},
		candidates: candidates{},
	}
}

// UseClock replaces time.Now by the clock of Ended.Time. Call it before any other method.
func (c *Classes) UseClock(now func() time.Time) {
	c.now = now
	c.since = now().UnixMilli()
}

// Assign gives a delivery its job class, unless that is empty or the delivery has ended.
func (c *Classes) Assign(delivery *Note, class []byte) {
	if len(class) == 0 {
		return
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	if !delivery.ended && delivery.class == nil {
		delivery.class = c.names.intern(class)
	}
}

// Of returns the job class of a running delivery, or "".
func (c *Classes) Of(delivery *Note) string {
	c.mu.Lock()
	defer c.mu.Unlock()

	if delivery.class == nil {
		return ""
	}
	return delivery.class.text
}

// end marks a delivery as ended, and returns its job class, or "" if it has none. If the job failed, succeeded or was
// skipped, it adds the result to the statistics of that class.
func (c *Classes) end(delivery *Note, result *Ended, failed bool) string {
	c.mu.Lock()
	defer c.mu.Unlock()

	class := delivery.class
	delivery.class = nil
	delivery.ended = true
	if class == nil {
		return ""
	}

	skipped := result.dropped()
	succeeded := result.Outcome == apitypes.OutcomeSucceeded
	if failed || skipped || succeeded {
		if row := c.rowFor(result.Queue, class, result.Time); row != nil {
			row.add(result, failed, c.deployedAt)
		}
	}

	c.names.release(class)
	return class.text
}

// Stats has the totals of one job class in one queue.
type Stats struct {
	Queue, Class            string
	Other                   bool // the row sums up the queue's classes that have no row of their own; Class is empty
	Succeeded, Failed       int64
	Skipped                 int64   // not included in Count
	WaitSeconds, RunSeconds float64 // sums over Count attempts
	FailingSince            int64   // Unix ms; 0 unless it keeps failing
	FailedInARow            int64
}

// Count returns the number of attempts.
func (s Stats) Count() int64 { return s.Succeeded + s.Failed }

// sortedRows returns the rows for which keep is true, ordered by queue and class. It calls keep with c.mu held. The rows
// keep changing afterwards, so access their statistics through snapshot.
func (c *Classes) sortedRows(keep func(*row) bool) []*row {
	c.mu.Lock()
	rows := slices.DeleteFunc(c.allLocked(), func(r *row) bool { return !keep(r) })
	c.mu.Unlock()

	slices.SortFunc(rows, func(a, b *row) int {
		return cmp.Or(
			cmp.Compare(a.queue.name, b.queue.name),
			cmp.Compare(a.class.text, b.class.text),
		)
	})
	return rows
}

// allLocked returns all rows in no particular order, including each queue's "other" row. The caller holds c.mu.
func (c *Classes) allLocked() []*row {
	rows := make([]*row, 0, len(c.rows))
	rows = slices.AppendSeq(rows, maps.Values(c.rows))

	for _, q := range c.queues {
		if q.other != nil {
			rows = append(rows, q.other)
		}
	}
	return rows
}

// anyRow is the filter with which Classes.sortedRows keeps all rows.
func anyRow(*row) bool { return true }

// snapshot copies row under c.mu. The copy's series shares memory with row, and must not be used.
func (c *Classes) snapshot(row *row) row {
	c.mu.Lock()
	defer c.mu.Unlock()
	return *row
}

// Each calls use for every row, ordered by queue and class. It holds no lock during the calls.
func (c *Classes) Each(use func(Stats)) {
	now := c.now().UnixMilli()
	for _, liveRow := range c.sortedRows(anyRow) {
		snapshot := c.snapshot(liveRow)
		use(snapshot.stats(now))
	}
}

// Failing returns the job classes that keep failing, by queue and class.
func (c *Classes) Failing() (failing []Stats) {
	now := c.now().UnixMilli()
	failingRows := c.sortedRows(func(r *row) bool { return r.streak.failing(now) })

	for _, liveRow := range failingRows {
		// Check again, because the class may have recovered since it was listed.
		snapshot := c.snapshot(liveRow)
		if snapshot.streak.failing(now) {
			failing = append(failing, snapshot.stats(now))
		}
	}
	return failing
}

// ClearFailing resets all failure streaks. Call it when the server stops leading, since it would not see the classes
// recover.
func (c *Classes) ClearFailing() {
	c.mu.Lock()
	defer c.mu.Unlock()

	for _, row := range c.rows {
		row.streak = streak{}
	}
}

// List returns the statistics of all job classes, ordered by queue and class. If Mark has recorded a deploy, they
// include the figures before and after it. The fields Series and QueueEscaped are left for the caller to fill in.
func (c *Classes) List() []apitypes.Class {
	now := c.now().UnixMilli()
	hasDeploy := c.LastMark() != nil
	rows := c.sortedRows(anyRow)

	list := make([]apitypes.Class, len(rows))
	for i, liveRow := range rows {
		row := c.snapshot(liveRow)
		list[i] = apitypes.Class{
			Queue:        row.queue.name,
			Class:        row.class.text,
			Other:        row.isOther(),
			ClassFigures: row.total.summary(),
		}

		if row.streak.failing(now) {
			list[i].FailingSinceMS = row.streak.first
		}
		if hasDeploy {
			list[i].Before = new(row.beforeDeploy.summary())
			list[i].After = new(row.sinceDeploy.summary())
		}
	}
	return list
}

// Series returns the history of a job class, the oldest point first. Older points cover longer intervals.
func (c *Classes) Series(queue, class string) []apitypes.ClassPoint {
	c.mu.Lock()
	defer c.mu.Unlock()

	key := rowKey{queue: c.queues[queue], class: c.names.byText[class]}
	if row := c.rows[key]; row != nil {
		return row.series.summary()
	}
	return nil
}

// Since returns when the counting began, in Unix ms.
func (c *Classes) Since() int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.since
}

// Restart discards all statistics and the mark. Call it when the server becomes the leader, since it has not seen the
// attempts on the previous leader.
func (c *Classes) Restart() {
	c.mu.Lock()
	defer c.mu.Unlock()

	for _, row := range c.rows {
		c.evict(row)
	}
	clear(c.queues)
	clear(c.candidates)

	c.since = c.now().UnixMilli()
	c.mark = nil
}

// Mark records a deploy, and starts a new "after" period for every class. The period that ends becomes the class's
// "before" baseline. An existing baseline is kept if the class did not run in that period, or if the period was
// shorter than sameDeploy.
func (c *Classes) Mark(mark apitypes.Mark) {
	c.mu.Lock()
	defer c.mu.Unlock()

	now := c.now().UnixMilli()
	isNewDeploy := now-c.deployedAt >= sameDeploy

	for _, row := range c.allLocked() {
		hasBaseline := row.beforeDeploy.count() != 0
		ranSinceDeploy := row.sinceDeploy.count() > 0
		if !hasBaseline || (ranSinceDeploy && isNewDeploy) {
			row.beforeDeploy = row.sinceDeploy
		}
		row.sinceDeploy = periodStats{}
	}

	c.mark = &mark
	c.deployedAt = now
}

// LastMark returns the last argument of Mark since Restart, or nil.
func (c *Classes) LastMark() *apitypes.Mark {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.mark == nil {
		return nil
	}
	return new(*c.mark)
}

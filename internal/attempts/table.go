package attempts

import "cmp"

const (
	maxRows   = 800  // of named classes, in all queues
	maxQueues = 1000 // each may also have a row for its other classes

	idleAfter   = 10 * 60_000 // ms without an attempt after which a row or queue gives way to a new one
	searchEvery = 10_000      // ms after a vain search for room, which reads the whole table
)

// table decides which classes have a row. An evicted row's figures are dropped: in the "other" row they would look like new attempts.
type table struct {
	names    names
	queues   map[string]*queueRows
	rows     map[rowKey]*row
	searched int64 // Unix ms of the last vain search for an idle queue
}

type rowKey struct {
	queue *queueRows
	class *name
}

type queueRows struct {
	name           string
	rows           int // in table.rows
	other          *row
	last, searched int64 // Unix ms of the last attempt, and of the last vain search for a row
}

// rowFor returns the row that counts an attempt, or nil if too many queues are active.
func (t *table) rowFor(queue string, class *name, now int64) *row {
	q := t.queues[queue]
	if q == nil {
		if len(t.queues) == maxQueues && !t.evictQueue(now) {
			return nil
		}
		q = &queueRows{name: queue}
		t.queues[queue] = q
	}
	q.last = now
	key := rowKey{q, class}
	if r := t.rows[key]; r != nil {
		return r
	}
	if class != &t.names.unknown && (len(t.rows) < maxRows || t.evictRowFor(q, now)) {
		class.uses++
		q.rows++
		t.rows[key] = &row{rowKey: key, series: make(series, 0, maxPoints)}
		return t.rows[key]
	}
	if q.other == nil {
		q.other = &row{rowKey: rowKey{q, &t.names.unknown}}
	}
	return q.other
}

func searchedLately(searched, now int64) bool { return searched <= now && now < searched+searchEvery }

// evictRowFor makes room for a class of q. It never takes from a queue with fewer rows, and takes an active row only to even out the shares.
func (t *table) evictRowFor(q *queueRows, now int64) bool {
	if searchedLately(q.searched, now) {
		return false
	}
	var victim *row
	for _, r := range t.rows {
		eligible := r.queue.rows > q.rows+1 || r.queue.rows >= q.rows && now-r.neededAt(now) >= idleAfter
		if eligible && (victim == nil || cmp.Or(cmp.Compare(victim.queue.rows, r.queue.rows), cmp.Compare(r.neededAt(now), victim.neededAt(now))) < 0) {
			victim = r
		}
	}
	if victim == nil {
		q.searched = now
		return false
	}
	t.evict(victim)
	return true
}

func (t *table) evictQueue(now int64) bool {
	if searchedLately(t.searched, now) {
		return false
	}
	var victim *queueRows
	for _, q := range t.queues {
		if victim == nil || q.last < victim.last {
			victim = q
		}
	}
	if now-victim.last < idleAfter {
		t.searched = now
		return false
	}
	for _, r := range t.rows {
		if r.queue == victim {
			t.evict(r)
		}
	}
	delete(t.queues, victim.name)
	return true
}

func (t *table) evict(r *row) {
	delete(t.rows, r.rowKey)
	r.queue.rows--
	t.names.release(r.class)
}

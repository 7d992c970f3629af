package attempts

import "cmp"

const (
	maxRows   = 800  // of named classes, in all queues
	maxQueues = 1000 // each may also have a row for its other classes

	// largeQueueRows separates ordinary queues from those that may have a name for each job. A queue with fewer
	// rows can take those of idle queues, and one with more gives up its own first.
	largeQueueRows = maxRows / 4

	idleAfter     = 10 * 60_000        // ms without an attempt after which a row or queue can be evicted for another queue
	obsoleteAfter = 8 * 24 * 3_600_000 // ms without an attempt after which a row is the first to go; a weekly job keeps its row
	searchEvery   = 10_000             // ms before repeating a failed search for something to evict, which reads the whole table

	maxWeight           = 1 << 60
	unreachableAttempts = maxWeight // more attempts than any class has
)

// table decides which classes have a row. Classes.mu guards it, and all its times are in Unix ms. An evicted row's
// statistics are dropped, because in the "other" row they would look like new attempts.
//
// Every new row adds series to Prometheus. A full table therefore admits a class only in place of a much rarer one, so that names which
// differ for each job, such as "Sync order #123", replace neither each other nor the real classes.
type table struct {
	candidates       candidates
	names            names
	queues           map[string]*queueRows
	rows             map[rowKey]*row
	lastFailedSearch int64 // Unix ms of the last failed search for an idle queue
}

type rowKey struct {
	queue *queueRows
	class *name
}

type queueRows struct {
	name                          string
	rows                          int // in table.rows
	other                         *row
	lastAttempt, lastFailedSearch int64 // Unix ms of the last attempt, and of the last failed search for a row to evict
	attemptsNeeded                int64 // the attempts that a class would have needed in that search
}

// isIdle reports whether the queue has had no attempt for so long that others may evict it. now is in Unix ms.
func (q *queueRows) isIdle(now int64) bool { return now-q.lastAttempt >= idleAfter }

// rowFor returns the row of statistics in which to count an attempt of this queue and job class, and creates it if
// necessary. It returns nil if the queue is new, and the table is full of queues that cannot be evicted.
func (t *table) rowFor(queue string, class *name, now int64) *row {
	q := t.findOrAddQueue(queue, now)
	if q == nil {
		return nil
	}
	q.lastAttempt = now

	key := rowKey{queue: q, class: class}
	if existing := t.rows[key]; existing != nil {
		return existing
	}
	if added := t.admit(key, now); added != nil {
		return added
	}

	// The class is unknown, or the table has no room for it. All such classes of a queue share one row.
	if q.other == nil {
		otherKey := rowKey{queue: q, class: &t.names.unknown}
		q.other = &row{rowKey: otherKey}
	}
	return q.other
}

// findOrAddQueue returns a queue's entry, or nil if the queue is new and no room can be made for it.
func (t *table) findOrAddQueue(queue string, now int64) *queueRows {
	if q := t.queues[queue]; q != nil {
		return q
	}

	if len(t.queues) == maxQueues && !t.evictQueue(now) {
		return nil
	}

	q := &queueRows{name: queue}
	t.queues[queue] = q
	return q
}

// searchedRecently reports whether it is too early to repeat a search for something to evict. It returns false if the
// clock has stepped back to before that search.
func searchedRecently(searchedAt, now int64) bool {
	return searchedAt <= now && now < searchedAt+searchEvery
}

// admit gives a job class its own row of statistics. It returns nil for the placeholder that stands for unknown
// classes, or if the table is full and no row can be evicted.
func (t *table) admit(key rowKey, now int64) *row {
	if key.class == &t.names.unknown {
		return nil
	}

	// Count the attempts of each class that has no row yet, so that a busy one can evict a quieter one.
	candidate := candidateKey(key.queue.name, key.class.text)
	attempts := t.candidates.add(candidate)
	if len(t.rows) == maxRows && !t.evictRowFor(key.queue, attempts, now) {
		return nil
	}

	delete(t.candidates, candidate)
	key.class.uses++
	key.queue.rows++

	added := &row{
		rowKey:          key,
		earlierAttempts: attempts - 1, // the current attempt will be counted in the row itself
		series:          make(series, 0, maxPoints),
	}
	t.rows[key] = added
	return added
}

// evictRowFor frees space in the table for a job class of q that has the given number of attempts. It reports whether
// it found a row to evict.
func (t *table) evictRowFor(q *queueRows, attempts, now int64) bool {
	// A search reads the whole table, so repeat a failed one early only for a class that would have succeeded in it.
	if attempts < q.attemptsNeeded && searchedRecently(q.lastFailedSearch, now) {
		return false
	}

	victim, minNeeded := t.chooseVictim(q, attempts, now)
	if victim == nil {
		q.lastFailedSearch = now
		q.attemptsNeeded = minNeeded
		return false
	}

	t.evict(victim)
	return true
}

// chooseVictim picks the row to evict from the full table for a new job class of q, which has run attempts times. Each
// row yields only to a class with enough attempts. Of those that yield, victim is the first in eviction order, or nil.
// minNeeded is the fewest attempts to which any row would yield.
func (t *table) chooseVictim(q *queueRows, attempts, now int64) (victim *row, minNeeded int64) {
	minNeeded = unreachableAttempts
	for _, candidate := range t.rows {
		needed := q.attemptsToReplace(candidate, now)
		minNeeded = min(minNeeded, needed)
		if attempts < needed {
			continue
		}

		if victim == nil || evictionOrder(candidate, victim, now) < 0 {
			victim = candidate
		}
	}
	return victim, minNeeded
}

// The ranks of rows, in the order of their eviction.
const (
	rankObsolete = iota
	rankLargeQueue
	rankIdleQueue
	rankActive
)

// evictionRank classifies a row for eviction from the full table. Obsolete rows go first, then those of queues with
// many rows, then those of idle queues, and active ones last.
func (r *row) evictionRank(now int64) int {
	switch {
	case r.isObsolete(now):
		return rankObsolete
	case r.queue.rows > largeQueueRows:
		return rankLargeQueue
	case r.queue.isIdle(now) && !r.streak.failing(now):
		return rankIdleQueue
	}
	return rankActive
}

// evictionOrder compares two rows for eviction. The result is negative if a should be evicted before b.
func evictionOrder(a, b *row, now int64) int {
	rank := a.evictionRank(now)
	if order := cmp.Compare(rank, b.evictionRank(now)); order != 0 {
		return order
	}

	if rank == rankObsolete || rank == rankIdleQueue {
		// Prefer the least recently used queue, and then its least recently used row.
		byQueueUse := cmp.Compare(a.queue.lastAttempt, b.queue.lastAttempt)
		byRowUse := cmp.Compare(a.lastAttempt, b.lastAttempt)
		return cmp.Or(byQueueUse, byRowUse)
	}

	// Prefer the queue with the most rows (hence b before a), and then the row with the lowest weight.
	byQueueSize := cmp.Compare(b.queue.rows, a.queue.rows)
	byWeight := cmp.Compare(a.weight(now), b.weight(now))
	return cmp.Or(byQueueSize, byWeight)
}

// attemptsToReplace returns how many attempts a new job class of q needs to evict victim from the full table. The
// victim may belong to any queue. The rules aim to share the rows evenly among the active queues.
func (q *queueRows) attemptsToReplace(victim *row, now int64) int64 {
	const firstAttempt = 1
	rank := victim.evictionRank(now)
	victimIsIdle := now-victim.lastAttempt >= idleAfter

	switch {
	case rank == rankObsolete && victim.queue != q:
		return firstAttempt // another queue has not used the row for days
	case rank == rankIdleQueue && q.rows < largeQueueRows:
		return firstAttempt // an idle queue yields to one of ordinary size
	case victim.queue.rows < q.rows:
		return unreachableAttempts // q already has the larger share
	case victim.queue.rows > q.rows+1:
		return firstAttempt // this evens out the shares
	case q.rows == 0 && victimIsIdle && !victim.streak.failing(now):
		return firstAttempt // q gets its first row
	}
	return 2 * victim.weight(now) // with similar shares, the new class must be twice as busy
}

// evictQueue removes the least recently active queue and its rows if it is idle, and reports whether it did. It spares
// queues with a failing class, whose alert would end.
func (t *table) evictQueue(now int64) bool {
	if searchedRecently(t.lastFailedSearch, now) {
		return false
	}

	victim := t.longestIdleQueue(now)
	if victim == nil {
		t.lastFailedSearch = now
		return false
	}

	for _, row := range t.rows {
		if row.queue == victim {
			t.evict(row)
		}
	}

	delete(t.queues, victim.name)
	return true
}

// longestIdleQueue returns the least recently active of the idle queues that have no failing class, or nil.
func (t *table) longestIdleQueue(now int64) *queueRows {
	failing := make(map[*queueRows]bool)
	for _, row := range t.rows {
		if row.streak.failing(now) {
			failing[row.queue] = true
		}
	}

	var longestIdle *queueRows
	for _, q := range t.queues {
		if failing[q] || !q.isIdle(now) {
			continue
		}

		if longestIdle == nil || q.lastAttempt < longestIdle.lastAttempt {
			longestIdle = q
		}
	}
	return longestIdle
}

// evict removes a job class's row, and with it its statistics, from the table.
func (t *table) evict(victim *row) {
	delete(t.rows, victim.rowKey)
	victim.queue.rows--
	t.names.release(victim.class)
}

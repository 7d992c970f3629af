package queue

// Without a Preload, a replica applies records to cold messages without reading them. Its tree is always correct, but
// its index becomes approximate when it loads a row that such a record has outdated, or has to guess the lane of a cold
// message. A node with an approximate index must not become master: it would deliver old bodies and attempt counts, or
// look for messages in the wrong lane. Unload makes the index exact again.

// Approximate reports whether the index needs Unload.
func (ix *Index) Approximate() bool { return ix.approximate }

// noteLoaded is called when n rows are loaded from the tree. It marks the index as approximate if they may be outdated.
func (ix *Index) noteLoaded(n int) {
	if n > 0 && ix.diskOnlyChangedLSN > ix.memory.treeLSN {
		ix.approximate = true
	}
}

// Unload makes all messages of a replica cold, as after a restart. The tree must have every applied record, and rows
// must be its queues. RestoreHold must follow for its holds.
func (ix *Index) Unload(rows map[uint32]QueueRow) {
	for num, q := range ix.catalog.byNumber {
		ix.delayed.dropAll(q, ix.memory.drop)
		q.scanReady(func(m *Message) bool { ix.memory.drop(m); return true })
		row := rows[num]
		ix.resetLanes(q, row.Delayed, row.FirstDue)
		ix.allGroups.restoreScheduler(q, &row, ix.rules)
		q.diskOnlySince = row.Since
	}
	ix.timers.expiries.Clear()
	ix.memory.laneMoves = nil
	ix.timers.loaded = TimeKey{}
	ix.approximate = false
}

// resetLanes resets the lanes of q after its ready and delayed messages have been dropped from memory. delayed is the
// number of rows in the tree's delayed lane, none of which is due before firstDue.
func (ix *Index) resetLanes(q *Queue, delayed, firstDue int64) {
	ix.delayed.addDiskOnlyCount(q, delayed-q.diskOnlyDelayed())
	ix.delayed.rereadFrom(q, TimeKey{At: firstDue})
	ix.unreadable -= q.unreadable
	ix.allGroups.dropScheduler(q)
	q.ready = lane{}
	q.diskOnlyFrom = laneKey{}
	q.cachedReady, q.unreadable = 0, 0
}

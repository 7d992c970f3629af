package queue

// Without a Preload, a replica applies records to cold messages without reading them. Its tree is always correct, but
// its index becomes approximate when it loads a row that such a record has outdated, or has to guess the lane of a cold
// message. A node with an approximate index must not become master: it would deliver old bodies and attempt counts, or
// look for messages in the wrong lane. Unload makes the index exact again.

// Approximate reports whether a replica's index may hold outdated messages or counts. Unload makes it exact again.
func (ix *Index) Approximate() bool { return ix.approximate }

// noteLoaded marks the index as approximate if the rows that were just loaded from the tree may be outdated.
func (ix *Index) noteLoaded(rowCount int) {
	treeIsOutdated := ix.coldChangedLSN > ix.memory.treeLSN
	if rowCount > 0 && treeIsOutdated {
		ix.approximate = true
	}
}

// Unload drops all messages of a replica from memory, so that they are read from disk again, as after a restart. A
// replica's copies in memory can be outdated, and it must not deliver those if it becomes the master.
//
// The caller must first checkpoint every applied record. rows has the queues as they are then stored, by number.
// Afterwards the caller must call RestoreHold for each stored retry that blocks a message group.
func (ix *Index) Unload(rows map[uint32]QueueRow) {
	for num, q := range ix.catalog.byNumber {
		ix.delayed.dropAll(q, ix.memory.drop)
		q.scanReady(func(msg *Message) bool {
			ix.memory.drop(msg)
			return true
		})

		// Reset the queue's counts and message groups to what is on disk.
		row := rows[num]
		ix.resetLanes(q, row.Delayed, row.FirstDue)
		ix.allGroups.restoreScheduler(q, &row, ix.rules)
		q.coldSince = row.Since
	}

	// Drop what refers to those messages.
	ix.timers.expiries.Clear()
	ix.memory.laneMoves = nil
	ix.timers.loaded = TimeKey{}
	ix.approximate = false // no outdated copy is left in memory
}

// resetLanes marks all ready and delayed messages of q as cold, after they have been dropped from memory. delayed is
// the number of cold delayed messages, none of which is due before firstDue.
func (ix *Index) resetLanes(q *Queue, delayed, firstDue int64) {
	ix.delayed.addColdCount(q, delayed-q.coldDelayed()) // brings the count to delayed
	ix.delayed.rereadFrom(q, TimeKey{At: firstDue})

	ix.unreadable -= q.unreadable
	ix.allGroups.dropScheduler(q)
	q.ready = lane{}
	q.coldFrom = laneKey{} // the lowest key, so the next read starts at the front
	q.warmReady = 0
	q.unreadable = 0
}

package queue

// pendingPurges tells endPurges which of the structures that all queues share have purged messages.
type pendingPurges struct {
	reserved []*Queue
	timers   int64 // an upper bound
}

// applyPurge empties q, once the log has the purge record op. It drops only the ready and delayed messages. The caller
// must then call endPurges to drop their expiry timers and the reserved messages. That step is separate because it may
// scan those of all queues, so consecutive purges share it.
func (ix *Index) applyPurge(q *Queue, op *Op) {
	// Note the work for endPurges. Each message has at most one timer.
	ix.purges.timers += q.totals.Live
	ix.batches.notePurge(q.Num)
	if q.reserved > 0 {
		ix.purges.reserved = append(ix.purges.reserved, q)
	}

	ix.catalog.updateTotals(q, op)
	q.purgedID = max(q.purgedID, op.ID)
	if !op.proposedLocally() { // for this index's own records, ProposePurge has done this
		q.stagedLive = 0
		q.stagedBytes = 0
		q.stagedPurgeID = q.purgedID
	}

	ix.dropPurgedLanes(q)
}

// dropPurgedLanes drops the ready and delayed messages of a purged queue from memory. Those on disk need no work here,
// because reads ignore every message up to q.purgedID.
func (ix *Index) dropPurgedLanes(q *Queue) {
	ix.delayed.dropAll(q, ix.memory.purge)
	q.scanReady(func(msg *Message) (more bool) {
		ix.memory.purge(msg)
		return true
	})

	// The delayed messages on disk are purged too, so none is left to come due.
	const (
		delayedRows = 0
		firstDue    = 0
	)
	ix.resetLanes(q, delayedRows, firstDue)
	q.leaving = 0 // the purge also covers the messages whose removal was pending
}

// endPurges drops the timers and reservations of the queues that were just purged, and updates their batches. It may
// have to scan those of all queues, so it runs only once for consecutive purges.
func (ix *Index) endPurges() {
	pending := &ix.purges

	// Scan the timers only if an eighth of them may belong to purged messages. Expire ignores those that stay.
	worthScanning := 8*pending.timers >= int64(ix.timers.expiries.Len())
	if worthScanning {
		isPurged := func(timer Timer) bool { return timer.Stamp <= timer.Queue.purgedID }
		deleteEach(ix.timers.expiries, isPurged)
		pending.timers = 0
	}

	ix.purgeReserved(pending.reserved)
	pending.reserved = nil
	ix.batches.endPurges(ix.lsn)
}

// isPurged reports whether a purge of q removes the message with this stamp (see Row.Stamp). A purge counts as soon as
// its record is staged.
func (q *Queue) isPurged(stamp uint64) bool { return stamp <= q.stagedPurgeID }

// purgeApplied reports whether the record of a purge that removes m has been applied.
func (m *Message) purgeApplied() bool { return m.stamp() <= m.queue.purgedID }

// purgeReserved ends the reservations of the messages that were purged from queues while workers held them. Each leaves
// a placeholder in its worker's list of deliveries, so that the worker's ack gets NOT_FOUND.
func (ix *Index) purgeReserved(queues []*Queue) {
	someLeft := false
	for _, q := range queues {
		ix.purgeHeldChain(q)
		if q.reserved > 0 {
			someLeft = true
		}
	}

	// A queue lists only the reservations that are being worked on. Finding the others, such as those of corrupt
	// messages, takes a scan of all reservations.
	if someLeft {
		for _, msg := range ix.reservedByID {
			ix.dropReservedIfPurged(msg)
		}
	}
}

// purgeHeldChain ends those of q's reservations in progress whose messages have been purged, and drops the messages.
func (ix *Index) purgeHeldChain(q *Queue) {
	reservation := q.consumers.held.first
	for reservation != nil {
		next := reservation.links[queueChain].next // reservation may be unlinked
		ix.dropReservedIfPurged(reservation.Msg)
		reservation = next
	}
}

// dropReservedIfPurged ends the reservation of msg and drops msg, if it has been purged.
func (ix *Index) dropReservedIfPurged(msg *Message) {
	if msg.purgeApplied() {
		ix.endReservation(msg)
		ix.memory.purge(msg)
	}
}

// deleteEach deletes the matching items of set.
func deleteEach[T any](set sortedSet[T], matches func(T) bool) {
	matchCount := 0
	scan(set, func(item T) bool {
		if matches(item) {
			matchCount++
		}
		return true
	})

	// Rebuilding a B-tree in order is much cheaper per item than deleting. Delete one by one only if at least eight
	// items stay for each that goes.
	keepCount := set.Len() - matchCount
	if keepCount >= 8*matchCount {
		matching := collect(set, matchCount, matches)
		for _, item := range matching {
			set.Delete(item)
		}
		return
	}

	kept := collect(set, keepCount, func(item T) bool { return !matches(item) })
	set.Clear()
	for _, item := range kept {
		set.Load(item)
	}
}

// collect returns the matching items of set, in order. count is how many there are.
func collect[T any](set sortedSet[T], count int, matches func(T) bool) []T {
	items := make([]T, 0, count)
	scan(set, func(item T) bool {
		if matches(item) {
			items = append(items, item)
		}
		return true
	})

	return items
}

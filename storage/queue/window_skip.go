package queue

// skipColdCost allows one read 16 refills that find no message.
const skipColdCost = maxSkipCost / 16

// PurgedID returns the highest Row.Stamp that a purge of q has removed.
func (q *Queue) PurgedID() uint64 { return q.purgedID }

// SkipCold makes q's next read from disk start after the row last. Call it when a read has found only deleted and
// purged rows, so that they are not read again. That read began at the priority pri and the ID id. If q's read position
// has moved since then, SkipCold does nothing and returns false.
func (ix *Index) SkipCold(q *Queue, pri uint32, id uint64, last *Row) bool {
	readFrom := laneKey{pri: pri, id: id}
	if q.diskOnlyFrom != readFrom {
		return false
	}

	// Count the wasted read, so that a get gives up after too many (see SkipBudget). The messages without a group also
	// lose their turn, so that they do not hold up the queue's message groups.
	q.diskOnlyFrom = last.key().next()
	ix.catalog.bytes.ensureConsumers(q)
	q.consumers.skipCost += skipColdCost
	const ungrouped = 0 // in place of a group's hash
	q.groups.skipTurn(ungrouped, skipColdCost)

	ix.serveWaiters(q)
	return true
}

package queue

// skipColdCost allows one read 16 refills that find no message.
const skipColdCost = maxSkipCost / 16

// PurgedID returns the highest Row.Stamp that a purge of q has removed.
func (q *Queue) PurgedID() uint64 { return q.purgedID }

// SkipCold makes q's next read from disk start after lastRow. Call it when a read has found only deleted and purged
// rows, so that they are not read again. That read began at the priority fromPri and the ID fromID. If q's read
// position has moved since then, SkipCold does nothing and returns false.
func (ix *Index) SkipCold(q *Queue, fromPri uint32, fromID uint64, lastRow *Row) bool {
	readFrom := laneKey{pri: fromPri, id: fromID}
	if q.coldFrom != readFrom {
		return false
	}
	q.coldFrom = lastRow.key().next()

	// Count the wasted read, so that a get gives up after too many (see SkipBudget). The messages without a group also
	// lose their turn, so that they do not hold up the queue's message groups.
	ix.chargeSkipBudget(q, skipColdCost)
	const ungrouped = 0 // in place of a group's hash
	q.groups.skipTurn(ungrouped, skipColdCost)

	ix.serveWaiters(q)
	return true
}

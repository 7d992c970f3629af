package queue

// skipColdCost allows one read 16 refills that find no message.
const skipColdCost = maxSkipCost / 16

// PurgedID returns the highest Row.Stamp that a purge of q has removed.
func (q *Queue) PurgedID() uint64 { return q.purgedID }

// SkipCold advances q's disk cursor past last, after a read that began at (pri, id) and found only deleted and purged
// rows. It returns false, and does nothing, if the cursor has moved since the read began.
func (ix *Index) SkipCold(q *Queue, pri uint32, id uint64, last *Row) bool {
	readFrom := laneKey{pri: pri, id: id}
	if q.diskOnlyFrom != readFrom {
		return false
	}

	// Skip the rows, and charge that work to the budget that limits how much one read may skip.
	q.diskOnlyFrom = last.key().next()
	ix.catalog.bytes.ensureConsumers(q)
	q.consumers.skipCost += skipColdCost
	const ungrouped = 0 // in place of a group's hash
	q.groups.skipTurn(ungrouped, skipColdCost)

	ix.serveWaiters(q)
	return true
}

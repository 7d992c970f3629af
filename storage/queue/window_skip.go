package queue

// skipColdCost allows one read 16 refills that find no message.
const skipColdCost = maxSkipCost / 16

// PurgedID is the highest Row.Stamp that a purge of q has removed.
func (q *Queue) PurgedID() uint64 { return q.purgedID }

// SkipCold is FillWindow for a refill that found only deleted and purged rows, up to and including last. It counts
// against the SkipBudget of a read.
func (ix *Index) SkipCold(q *Queue, pri uint32, id uint64, last *Row) bool {
	if q.diskOnlyFrom != (laneKey{pri, id}) {
		return false
	}
	q.diskOnlyFrom = last.key().next()
	ix.catalog.bytes.ensureConsumers(q)
	q.consumers.skipCost += skipColdCost
	q.groups.skipTurn(0, skipColdCost)
	ix.serveWaiters(q)
	return true
}

package checkpoint

import (
	"qserver/storage/queue"
	"qserver/storage/schema"
)

// This file names the conventions of the rows and keys in the table Messages.

// isPurged reports whether a purge has removed the message, although its row is still in the tree. purgedID is the ID
// up to which its queue was purged. A redriven message is judged by the newer number that it got then, its stamp.
func isPurged(row *queue.Row, purgedID uint64) bool { return row.Stamp() <= purgedID }

// optionalFieldsSize returns the approximate memory that a message's optional fields use. fields may be nil.
func optionalFieldsSize(fields *queue.Fields) int64 { return fields.Bytes() }

// groupHashOf returns the hash of the message group in a result of queue.OrderOf, or 0 if it has no group.
func groupHashOf(order uint64) uint64 {
	hash, _ := queue.SplitOrder(order)
	return hash
}

// optionalFieldsOrZero returns a copy of the optional fields of a message or record. fields may be nil.
func optionalFieldsOrZero(fields *queue.Fields) queue.Fields {
	if fields == nil {
		return queue.Fields{}
	}
	return *fields
}

// hasBodyRow reports whether the message's body is in the table Bodies, instead of inline in the message's row.
func hasBodyRow(row *queue.Row) bool { return row.Apart }

// hasPurgedRows reports whether the tree may still have rows of q's purged messages.
func hasPurgedRows(q *schema.Queue) bool { return q.Sweep }

// noPosition is the position of a message that was never sent to the back of its queue.
const noPosition = 0

// sortKeyOf returns the part of a valid message key that sorts the message within its lane.
func sortKeyOf(key []byte) SortKey {
	order, _, _ := schema.DecodeMessageKey(key)
	return SortKey{Order: order, ID: schema.PlaceInOrder(key)}
}

// laneStart returns the prefix, and thus a lower bound, of the keys of a queue's ready, delayed or dead messages.
func laneStart(queueNum uint32, lane queue.TreeLane) []byte { return schema.LaneGroup(queueNum, lane) }

// laneEnd returns an exclusive upper bound for the keys of a queue's ready, delayed or dead messages.
func laneEnd(queueNum uint32, lane queue.TreeLane) []byte { return schema.LaneGroup(queueNum, lane+1) }

// liveKeyRange returns the range [from, to) of the keys of a queue's ready and delayed messages, which are adjacent.
func liveKeyRange(queueNum uint32) (from, to []byte) {
	return laneStart(queueNum, queue.LaneReady), laneEnd(queueNum, queue.LaneDelayed)
}

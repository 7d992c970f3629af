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

// sortKeyOf returns the part of a valid message key that sorts the message within its lane.
func sortKeyOf(key []byte) Place {
	order, _, _ := schema.DecodeMessageKey(key)
	return Place{Order: order, ID: schema.PlaceInOrder(key)}
}

// laneEnd returns an exclusive upper bound for the keys of a queue's ready, delayed or dead messages.
func laneEnd(queueNum uint32, lane queue.TreeLane) []byte { return schema.LaneGroup(queueNum, lane+1) }

// liveKeyRange returns the range [from, to) of the keys of a queue's ready and delayed messages, which are adjacent.
func liveKeyRange(queueNum uint32) (from, to []byte) {
	return schema.LaneGroup(queueNum, queue.LaneReady), laneEnd(queueNum, queue.LaneDelayed)
}

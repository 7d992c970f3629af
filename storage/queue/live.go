package queue

import "qserver/storage/settings"

// This file handles an operator's changes to a live message, which may be ready, delayed or reserved.

// LoadLive returns the message in memory for a row that a bulk action has found on disk, so that the action can change
// it. lane shows whether the row was stored as ready or as delayed. If necessary, the message is loaded, without its
// body.
//
// The result is nil if the row is outdated: the message has since been purged, moved or given another body, or is being
// removed.
func (ix *Index) LoadLive(q *Queue, lane TreeLane, row *Row) *Message {
	msg := ix.findInMemory(q, row.address(), row.Due, row.ID)
	if q.isPurged(row.Stamp()) {
		return nil
	}

	if msg != nil {
		if msg.state == Leaving || !ix.BodyInTree(msg) {
			return nil // it is being moved or removed, or has a newer body than row
		}
		return msg
	}

	// The message is not in memory, so load it unless the row is outdated.
	if ix.memory.isStaleOnDisk(row.ID) {
		return nil
	}

	msg = q.messageFromRow(row, lane)
	msg.Body = nil
	msg.state = Ready
	if lane == LaneDelayed {
		msg.state = Delayed
	}
	return ix.ensureInMemory(Keyed{Message: msg, cold: true})
}

// ProposeDelete withdraws msg, a result of LoadLive, and returns the log record that removes it. If a worker has
// reserved msg, its ack will find nothing, as after a purge.
func (ix *Index) ProposeDelete(msg *Message) Op {
	if msg.state == Reserved {
		ix.canceled.add(msg.reservation.Receipt)
	}

	ix.detach(msg)
	ix.memory.markPendingRemoval(msg)
	return ix.ProposeRemove(msg, Deleted)
}

// ProposeGroupLimit gives msg, a grouped result of LoadLive, a new concurrency limit, and returns the log record for
// that. It uses a KindCount record, whose fields are merged into the message's. So msg keeps its other fields and its
// place in the queue, where no successor can overtake it.
func (ix *Index) ProposeGroupLimit(msg *Message, limit settings.GroupLimit) Op {
	fields := ix.deliveryFields(msg, 0 /* lastDeliveredAt */, nil /* errorText */)
	if fields == nil {
		fields = new(Fields)
	}
	fields.GroupLimit = limit

	ix.memory.mergeFields(msg, fields)
	return msg.proposeDeliveryCount(fields)
}

// GrewSince reports whether this server has enqueued or redriven a message into q since Latest returned stamp.
func (q *Queue) GrewSince(stamp uint64) bool { return q.stagedStamp > stamp }

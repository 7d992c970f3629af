package checkpoint

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"slices"
	"sort"

	"qserver/storage/queue"
	"qserver/storage/schema"
)

// This file applies the records of live messages to a batch, and writes the rows of live and dead messages.

// applyEnqueue adds the message of an enqueue record to the batch, and updates its dedup ID and its recurring job if it
// has them.
func (b *batch) applyEnqueue(op *queue.Op) error {
	if len(op.Dedup) > 0 {
		b.addDedup(op)
	}

	fromRecurringJob := op.More != nil && len(op.More.RecurringJob) > 0
	if fromRecurringJob {
		if err := b.advanceRecurringJob(op); err != nil {
			return err
		}
	}

	// A message that a later record is known to remove need not be written at all.
	if !b.skip.Has(op.ID) {
		b.addNewRow(op)
	}
	return nil
}

// addNewRow adds the row of an enqueue record to b.newRows.
func (b *batch) addNewRow(op *queue.Op) {
	b.memoryBytes += int64(len(op.Body))
	optionalFields := op.More
	if optionalFields != nil && len(optionalFields.RecurringJob) > 0 {
		optionalFields = queue.KeptFields(op.More) // the recurring job describes only the log record
	}

	row := newRow{
		ID:       op.ID,
		Queue:    op.Queue,
		Pri:      op.Pri,
		Flags:    op.Flags,
		Size:     op.Size,
		Enqueued: op.Enqueued,
		Due:      op.Due,
		Expire:   op.Expire,
		Body:     op.Body,
		More:     optionalFields,
		Apart:    b.isLargeBody(op.Body),
	}

	// op.Body is valid only during this call, so the row needs a copy. A large body is stored apart, in a table of its
	// own. Any other is copied to the end of the encoded row.
	row.encoded = b.encode(&row.Row)
	if row.Apart {
		row.Body = b.copyToSlab(op.Body)
	} else {
		bodyStart := len(row.encoded) - len(op.Body) // encode has copied the body
		row.Body = row.encoded[bodyStart:]
	}

	b.newRows = append(b.newRows, row)
}

// applyToLiveMessage applies op to a message that is not a dead letter. op removes or releases the message, replaces
// its body, or sets its delivery count.
func (b *batch) applyToLiveMessage(op *queue.Op) error {
	// A replacement comes from an enqueue request, so it may carry a dedup ID.
	if len(op.Dedup) > 0 {
		b.addDedup(op)
	}

	// A message that predates the batch is looked up later, together with the other removals and in key order.
	if op.Kind == queue.KindRemove && op.ID < b.firstNewID {
		b.removeLater(op)
		return nil
	}

	row, err := b.loadRow(op)
	if err != nil {
		return err
	}
	if row == nil {
		return nil // normally the message was never stored, because it was already known to be acked
	}

	if op.Kind == queue.KindRemove {
		row.removed = true
	} else {
		b.updateLiveRow(row, op)
	}
	return nil
}

// updateLiveRow applies a release, replace or count record to row.
func (b *batch) updateLiveRow(row *newRow, op *queue.Op) {
	row.encoded = nil // the row changes, so it must be encoded again
	row.Deliveries = op.Count
	row.More = row.More.After(op)

	switch op.Kind {
	case queue.KindRelease:
		row.Due = op.NewDue
	case queue.KindReplace:
		row.Flags = op.Flags
		row.Expire = op.Expire
		row.Body = b.copyToSlab(op.Body)
		row.Size = op.Size
		row.Apart = false // whether the new body needs a row of its own is decided when it is written
		b.memoryBytes += int64(len(op.Body))
	}
}

// loadRow returns the batch's mutable copy of op's message, and loads it from the tree on first use. It returns nil if
// the message has no row, normally because a later record removes it. A corrupt row also yields nil, unless op does not
// need the old body, in which case a stand-in is returned.
func (b *batch) loadRow(op *queue.Op) (row *newRow, err error) {
	// A message that this batch has enqueued can only be in newRows.
	if op.ID >= b.firstNewID {
		compareID := func(i int) int { return cmp.Compare(op.ID, b.newRows[i].ID) }
		i, found := sort.Find(len(b.newRows), compareID)
		if !found {
			return nil, nil
		}
		return &b.newRows[i], nil
	}

	if change := b.changed[op.ID]; change != nil {
		return &change.newRow, nil
	}

	return b.loadStoredRow(op)
}

// loadStoredRow reads op's message from the tree, adds a mutable copy to the batch, and returns that. It returns nil if
// the message has no row, or if the row is corrupt and op needs its body.
func (b *batch) loadStoredRow(op *queue.Op) (*newRow, error) {
	// A message with a due time may be stored as delayed or as ready, under different keys.
	for _, key := range possibleKeys(op) {
		value, found, err := b.tx.Get(schema.Messages, key)
		if isCorrupt(err) {
			if found {
				return b.standInForCorruptRow(op, key), nil
			}
			continue // the corruption is nearby, and the row may be intact under the next key
		}
		if err != nil {
			return nil, err
		}

		if found {
			return b.addChangedRow(op, key, value)
		}
	}

	return nil, nil
}

// addChangedRow decodes the stored row of op's message, adds a mutable copy to the batch, and returns that. It also
// keeps the old state, from which putChanged later tells which rows to delete.
func (b *batch) addChangedRow(op *queue.Op, key, value []byte) (*newRow, error) {
	before, err := schema.DecodeMessage(key, value)
	if err != nil {
		return nil, err
	}

	after := newRow{Row: before}
	before.Body = nil
	b.memoryBytes += optionalFieldsSize(before.More)

	// If the message is stored as ready, any due time has passed. Set that time aside, or the row would be written
	// back under a delayed key, where readers no longer look for it.
	if schema.LaneOf(key) == queue.LaneReady {
		after.elapsedDueTime = after.Due
		after.Due = 0
	}

	// The body points into value, which belongs to the tree. Copy it to the batch's memory if it will be written back.
	if keepsBody(op.Kind) {
		b.memoryBytes += int64(len(after.Body))
		after.Body = b.copyToSlab(after.Body)
	}

	change := &changedRow{oldKey: key, old: before, newRow: after}
	b.changed[op.ID] = change
	b.changedInLogOrder = append(b.changedInLogOrder, change)
	return &change.newRow, nil
}

// keepsBody reports whether a record of this kind rewrites a stored message with its old body. The other kinds replace
// the body or remove the message.
func keepsBody(kind queue.Kind) bool {
	switch kind {
	case queue.KindRelease, queue.KindCount, queue.KindBury:
		return true
	default:
		return false
	}
}

// standInForCorruptRow adds to the batch a substitute for the unreadable message under key, and returns it, so that op
// can still be applied. That works only if op does not need the stored body: a discard deletes the message, and a
// redrive or replace record carries a body of its own. For any other record it returns nil, and changes nothing.
func (b *batch) standInForCorruptRow(op *queue.Op, key []byte) *newRow {
	dropsOldBody := op.Kind == queue.KindRedrive || op.Kind == queue.KindDiscard || op.Kind == queue.KindReplace
	if !dropsOldBody {
		return nil
	}

	// Rebuild as much of the message as its key and op tell.
	known := rowFromKey(key)
	known.Pri = op.Pri
	known.Due = op.Due

	// The state before op determines what is deleted from the tables of bodies, timers and indexes.
	storedRow := known
	storedRow.Enqueued = unknownEnqueueTime
	storedRow.Apart = true // the body may be stored in a separate table, so delete it there too
	if op.Kind == queue.KindReplace {
		storedRow.Expire = op.OldExpire
	}

	// The caller applies op to this copy. It may be written back, so it needs a plausible enqueue time.
	workingRow := known
	workingRow.Enqueued = b.now
	if schema.LaneOf(key) == queue.LaneReady {
		workingRow.Due = 0 // a due time would turn the ready message into a delayed one
	}

	change := &changedRow{oldKey: key, old: storedRow, Row: workingRow}
	b.changed[op.ID] = change
	b.changedInLogOrder = append(b.changedInLogOrder, change)
	return &change.newRow
}

// unknownEnqueueTime is the Row.Enqueued of a corrupt message that was rebuilt from its key.
const unknownEnqueueTime = 0

// rowFromKey returns a message with only the fields that its key contains. The key must be valid.
func rowFromKey(key []byte) queue.Row {
	row, _ := schema.DecodeMessage(key, schema.NoMessage)
	return row
}

// encode returns the value of row in the table Messages. The result lies in the batch's shared buffer (slab).
func (b *batch) encode(row *queue.Row) []byte {
	maxSize := schema.MaxMessageOverhead
	if !hasBodyRow(row) {
		maxSize += len(row.Body)
	}
	if optional := row.More; optional != nil {
		maxSize += queue.MaxFieldsLen
		maxSize += binary.MaxVarintLen64 + len(optional.Worker)
		maxSize += binary.MaxVarintLen64 + len(optional.GroupName)
		maxSize += binary.MaxVarintLen64 + len(optional.Key)
		if result := optional.BatchResult; result != nil {
			maxSize += 9*binary.MaxVarintLen64 + len(result.Queue) + len(result.Name)
		}
	}

	slab := b.reserveSlab(maxSize)
	slab = schema.AppendMessage(slab, row)
	return b.takeAppended(slab)
}

// messageKey encodes row's key in the table Messages into the batch's shared buffer (slab).
func (b *batch) messageKey(row *queue.Row) []byte {
	slab := b.reserveSmallSlab()
	slab = schema.AppendMessageKey(slab, row)
	return b.takeAppended(slab)
}

// readyKey encodes the key of a ready message into the batch's shared buffer (slab). order combines its group and
// priority. position is 0 unless it was sent to the back of its queue.
func (b *batch) readyKey(queueNum uint32, order, position, id uint64) []byte {
	slab := b.reserveSmallSlab()
	slab = schema.AppendReadyKey(slab, queueNum, order, position, id)
	return b.takeAppended(slab)
}

// timeKey encodes the key of a due or expiry time in the table Times into the batch's shared buffer (slab).
func (b *batch) timeKey(key queue.TimeKey) []byte {
	slab := b.reserveSmallSlab()
	slab = schema.AppendTimeKey(slab, key)
	return b.takeAppended(slab)
}

// idKey encodes a message's key in the tables IDs and Holds into the batch's shared buffer (slab).
func (b *batch) idKey(row *queue.Row) []byte {
	slab := b.reserveSmallSlab()
	slab = schema.AppendIDKey(slab, row.Queue, row.ID)
	return b.takeAppended(slab)
}

// idValue returns the value by which the table IDs refers to messageKey.
func (b *batch) idValue(messageKey []byte) []byte {
	slab := b.reserveSmallSlab()
	slab = schema.AppendID(slab, messageKey)
	return b.takeAppended(slab)
}

// timeValue returns the value of the message's rows in the table Times.
func (b *batch) timeValue(row *queue.Row) []byte {
	slab := b.reserveSmallSlab()
	slab = schema.AppendTime(slab, row)
	return b.takeAppended(slab)
}

// reserveSmallSlab returns a slab with capacity for any key of a message, or for its value in Times or IDs.
func (b *batch) reserveSmallSlab() []byte { return b.reserveSlab(schema.MaxMessageOverhead) }

// putMessage adds the writes for a message's row and the index rows that refer to it. value is the encoded row, or
// nil to encode it here. isNew asserts that the tree has no row under the message's key.
func (b *batch) putMessage(row *queue.Row, value []byte, isNew bool) {
	for _, timer := range schema.TimeKeys(row) {
		b.put(schema.Times, b.timeKey(timer), b.timeValue(row))
	}

	if value == nil {
		value = b.encode(row)
	}
	key := b.messageKey(row)
	b.writes[schema.Messages] = append(b.writes[schema.Messages], treeWrite{key: key, value: value, isNew: isNew})

	b.putHold(key, row) // only for a delayed retry that blocks its ordered group
	b.putJobKey(row)
	if schema.NeedsIDRow(key) {
		b.put(schema.IDs, b.idKey(row), b.idValue(key))
	}
}

// putChanged queues the writes that take a stored message from its old state, change.old, to its new one, or that
// delete it if change.removed is set. They cover its own row, its body, and its rows in the tables that index messages
// by time, ID and job key.
func (b *batch) putChanged(change *changedRow) {
	b.putChangedBody(change)

	// Delete the old rows that the message no longer needs. putMessage overwrites the others.
	b.deleteStaleTimes(change)
	newKey := b.messageKey(&change.Row)
	keyChanged := !bytes.Equal(newKey, change.oldKey)
	if change.removed || keyChanged {
		b.del(schema.Messages, change.oldKey)
	}
	b.deleteStaleIDAndHold(change, newKey) // a hold is the row by which a delayed retry blocks its ordered group
	b.deleteStaleJobKey(change)

	if change.removed {
		return
	}

	// A message whose delay has ended keeps its past due time. For any other, value is nil and putMessage encodes it.
	value := b.encodeWithElapsedDueTime(change)
	b.putMessage(&change.Row, value, keyChanged)
}

// deleteStaleIDAndHold deletes the message's rows in the tables IDs and Holds, unless it needs them under newKey.
func (b *batch) deleteStaleIDAndHold(change *changedRow, newKey []byte) {
	leftQueue := change.removed || change.Queue != change.old.Queue
	keepsIDRow := !leftQueue && schema.NeedsIDRow(newKey)
	if schema.NeedsIDRow(change.oldKey) && !keepsIDRow {
		b.del(schema.IDs, b.idKey(&change.old))
	}

	// A hold is the row by which a delayed retry blocks its ordered group.
	keepsHold := !leftQueue && schema.HasHold(newKey, &change.Row)
	if !keepsHold {
		b.deleteHold(change.oldKey, &change.old)
	}
}

// encodeWithElapsedDueTime encodes a message whose delay has ended, and returns nil for any other. In the batch, such a
// message has Due 0, so that it gets the key of a ready message. Its stored value must keep the original due time.
func (b *batch) encodeWithElapsedDueTime(change *changedRow) []byte {
	delayHasEnded := change.Due == 0 && change.elapsedDueTime != 0
	if !delayHasEnded {
		return nil
	}

	row := change.Row
	row.Due = change.elapsedDueTime
	return b.encode(&row)
}

// deleteStaleTimes deletes the rows of the due and expiry times that the message no longer has.
func (b *batch) deleteStaleTimes(change *changedRow) {
	var keptTimeKeys []queue.TimeKey
	if !change.removed {
		keptTimeKeys = schema.TimeKeys(&change.Row)
	}

	for _, oldKey := range schema.TimeKeys(&change.old) {
		if !slices.Contains(keptTimeKeys, oldKey) {
			b.del(schema.Times, b.timeKey(oldKey))
		}
	}
}

// applyPurge marks the batch's messages of q as removed, except for dead letters. Later batches sweep the purged rows
// that are already in the tree.
func (b *batch) applyPurge(q *changedQueue, op *queue.Op) {
	q.PurgedID = op.ID // the purge covers the messages up to this ID
	q.Sweep = true     // stays set until their rows are deleted from the tree
	q.purgedInBatch = true

	for i := range b.newRows {
		b.newRows[i].purge(op.Queue)
	}
	for _, change := range b.changed {
		change.purge(op.Queue)
	}
}

// purge marks the message as removed if it is in the given queue. Dead letters survive a purge.
func (r *newRow) purge(queueNum uint32) {
	isDeadLetter := r.Died != 0
	if r.Queue == queueNum && !isDeadLetter {
		r.removed = true
	}
}

// moveDueRows moves the rows of messages that came due from the delayed lane to the ready lane, until the batch has
// maxBytes of them. It leaves in b.dueMovesLeft those that it has not reached. A corrupt row stays where it is.
func (b *batch) moveDueRows(maxBytes int64) error {
	for range b.maxRows {
		if len(b.dueMovesLeft) == 0 || b.memoryBytes >= maxBytes {
			break
		}

		move := b.dueMovesLeft[0]
		b.dueMovesLeft = b.dueMovesLeft[1:]

		if err := b.moveToReadyLane(move); err != nil {
			return err
		}
	}

	return b.flush()
}

// moveToReadyLane moves the row of a message that has come due from its queue's delayed key range (lane) to the ready
// one, and updates the tables that refer to it. It does nothing if the row is missing or corrupt.
func (b *batch) moveToReadyLane(move queue.LaneMove) error {
	delayedKey := schema.MessageKey(move.Queue, queue.LaneDelayed, uint64(move.Due), move.ID)
	value, found, err := b.tx.Get(schema.Messages, delayedKey)
	if isCorrupt(err) {
		return nil
	}
	if err != nil {
		return err
	}
	if !found {
		return nil
	}

	// The old row has just been looked up, so delete it right away.
	if err := b.writeNow(schema.Messages, &treeWrite{key: delayedKey, del: true}); err != nil {
		return err
	}

	groupAndPriority := queue.OrderOf(move.GroupHash, move.Pri)
	readyKey := b.readyKey(move.Queue, groupAndPriority, move.Position, move.ID)
	b.reindexAsReady(move, readyKey)

	// Buffer the new row, so that the caller can insert all of them in key order, which is cheapest for the tree.
	b.memoryBytes += int64(len(value))
	b.writes[schema.Messages] = append(b.writes[schema.Messages], treeWrite{key: readyKey, value: value, isNew: true})
	return nil
}

// reindexAsReady updates the tables Holds, Times and IDs for a delayed message that moves to readyKey.
func (b *batch) reindexAsReady(move queue.LaneMove, readyKey []byte) {
	delayed := queue.Row{ID: move.ID, Queue: move.Queue, Due: move.Due}
	if move.Holds { // it was a retry that blocked its ordered group
		b.del(schema.Holds, b.idKey(&delayed))
	}

	dueTimer := queue.TimeKey{At: move.Due, ID: move.ID, Kind: queue.TimeDue}
	b.del(schema.Times, b.timeKey(dueTimer))

	// The index by ID has all delayed messages, but only those ready ones that were sent to the back of their queue.
	idKey := b.idKey(&delayed)
	if schema.NeedsIDRow(readyKey) {
		b.put(schema.IDs, idKey, b.idValue(readyKey))
	} else {
		b.del(schema.IDs, idKey)
	}
}

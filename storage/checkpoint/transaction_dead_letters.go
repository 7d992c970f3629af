package checkpoint

import (
	"qserver/storage/queue"
	"qserver/storage/schema"
	"qserver/storage/tree"
)

// This file applies the records of dead letters to a batch.

// possibleKeys returns the keys under which op's message may be stored, the most likely first.
func possibleKeys(op *queue.Op) [][]byte {
	if isDeadLetter := op.DiedAt != 0; isDeadLetter {
		return [][]byte{schema.DeadKey(op.Source(), op.DiedAt, op.ID)}
	}
	return schema.PossibleKeys(op.Source(), op.Order(), op.Position, op.Due, op.ID)
}

// applyToDeadLetter applies a record that makes a message a dead letter (bury), makes it ready in some queue (redrive),
// or deletes a dead letter (discard).
func (b *batch) applyToDeadLetter(op *queue.Op) error {
	// Update the counts of dead letters per error first. They must be the same on every node, whether or not that node
	// has stored a row for the message.
	errorGroup, err := b.errorGroups.apply(op)
	if err != nil {
		return err
	}

	row, err := b.loadRow(op)
	if err != nil {
		return err
	}
	if row == nil {
		return nil // normally the message was never stored, because a later record is known to remove it
	}

	row.encoded = nil      // the row changes, so it must be encoded again
	row.elapsedDueTime = 0 // a buried or redriven message does not keep the due time of an earlier delay
	switch op.Kind {
	case queue.KindBury:
		buryRow(&row.Row, op, errorGroup)
	case queue.KindRedrive:
		b.redriveRow(&row.Row, op)
	case queue.KindDiscard:
		row.removed = true
	}
	return nil
}

// buryRow turns row into the dead letter of op, a KindBury record, in the given error group.
func buryRow(row *queue.Row, op *queue.Op, errorGroup uint64) {
	row.Deliveries = op.Count
	row.Died = op.LSN
	row.Due = 0
	row.Expire = 0

	row.More = row.More.With(op.More)
	if row.More != nil {
		row.More.ErrorClass = errorGroup
	}
}

// redriveRow replaces row with the ready message that op, a KindRedrive record, describes.
func (b *batch) redriveRow(row *queue.Row, op *queue.Op) {
	b.memoryBytes += int64(len(op.Body))
	*row = queue.Row{
		ID:         op.ID,
		Queue:      op.Queue,
		Pri:        op.Pri,
		Flags:      op.Flags,
		Size:       op.Size,
		Deliveries: op.Count,
		Enqueued:   op.Enqueued,
		Expire:     op.Expire,
		Body:       b.copyToSlab(op.Body),
		More:       queue.KeptFields(op.More),
	}
}

type errorGroupKey struct {
	queue uint32
	group uint64
}

// errorGroupCounts tracks the error groups that a batch changes. An error group counts a queue's dead letters of one
// error class.
type errorGroupCounts struct {
	tx             *tree.Tx
	changed        map[errorGroupKey]*schema.ErrorGroup
	groupsPerQueue map[uint32]uint64 // how many groups a queue has
}

// get returns the batch's mutable copy of an error group, which counts a queue's dead letters with similar errors. It
// loads the group from the tree on first use. Its Count is 0 if it does not exist.
func (c *errorGroupCounts) get(queueNum uint32, groupID uint64) (*schema.ErrorGroup, error) {
	key := errorGroupKey{queue: queueNum, group: groupID}
	if errorGroup := c.changed[key]; errorGroup != nil {
		return errorGroup, nil
	}

	if c.changed == nil {
		c.changed = make(map[errorGroupKey]*schema.ErrorGroup)
		c.groupsPerQueue = make(map[uint32]uint64)
	}

	if err := c.loadGroupCount(queueNum); err != nil {
		return nil, err
	}

	errorGroup, err := c.readGroup(queueNum, groupID)
	if err != nil {
		return nil, err
	}

	c.changed[key] = &errorGroup
	return &errorGroup, nil
}

// loadGroupCount counts a queue's error groups in the tree, once per batch, so that their number can be limited.
func (c *errorGroupCounts) loadGroupCount(queueNum uint32) error {
	if _, known := c.groupsPerQueue[queueNum]; known {
		return nil
	}

	count, err := c.tx.Count(schema.Errors, schema.QueueKey(queueNum))
	if err != nil {
		return err
	}

	c.groupsPerQueue[queueNum] = count
	return nil
}

// readGroup returns an error group from the tree, or an empty one if it has no row.
func (c *errorGroupCounts) readGroup(queueNum uint32, groupID uint64) (schema.ErrorGroup, error) {
	key := schema.ErrorGroupKey(queueNum, groupID)
	value, found, err := c.tx.Get(schema.Errors, key)
	if err != nil || !found {
		return schema.ErrorGroup{Queue: queueNum, ErrorClass: groupID}, err
	}

	return schema.DecodeErrorGroup(key, value)
}

// apply counts a bury, redrive or discard record, and returns the error group of its message.
func (c *errorGroupCounts) apply(op *queue.Op) (group uint64, err error) {
	if op.Kind == queue.KindBury {
		return c.addDeadLetter(op)
	}

	if wasDead := op.DiedAt != 0; wasDead {
		err = c.removeDeadLetter(op.Source(), op.ErrorClass)
	}
	return op.ErrorClass, err
}

// addDeadLetter counts the message that op buries in its error group, the summary of a queue's dead letters with
// similar errors, and returns that group's ID. Once the queue has queue.MaxErrorGroups groups, new error classes go to
// the catch-all group.
func (c *errorGroupCounts) addDeadLetter(op *queue.Op) (groupID uint64, err error) {
	fields := optionalFieldsOrZero(op.More)
	errorClass := fields.ErrorClass
	diedAt := fields.Died

	group, err := c.getOrCatchAll(op.Queue, errorClass)
	if err != nil {
		return 0, err
	}
	groupID = group.ErrorClass

	if group.Count == 0 {
		c.groupsPerQueue[op.Queue]++
		group.First = diedAt
		if groupID != catchAllGroup {
			group.Text = string(fields.ErrorClassText)
		}
	}

	group.Count++
	group.Last = diedAt
	group.Sample = op.ID
	return groupID, nil
}

// catchAllGroup is the error group of the dead letters that have none of their own.
const catchAllGroup = 0

// getOrCatchAll returns the batch's mutable copy of an error group. If that group would be new, and the queue already
// has the maximum number of groups, it returns the catch-all group instead. Expired messages always get their
// own group, because nothing else identifies them.
func (c *errorGroupCounts) getOrCatchAll(queueNum uint32, groupID uint64) (*schema.ErrorGroup, error) {
	errorGroup, err := c.get(queueNum, groupID)
	if err != nil {
		return nil, err
	}

	isNewClass := errorGroup.Count == 0 && errorGroup.ErrorClass != catchAllGroup && groupID != queue.ExpiredErrorClass
	if isNewClass && c.groupsPerQueue[queueNum] >= queue.MaxErrorGroups {
		return c.get(queueNum, catchAllGroup)
	}
	return errorGroup, nil
}

// removeDeadLetter subtracts one dead letter from an error group. An empty group no longer counts toward its queue's
// limit on groups.
func (c *errorGroupCounts) removeDeadLetter(queueNum uint32, groupID uint64) error {
	errorGroup, err := c.get(queueNum, groupID)
	if err != nil {
		return err
	}
	if errorGroup.Count == 0 {
		return nil // the group does not exist
	}

	errorGroup.Count--
	if errorGroup.Count == 0 {
		c.groupsPerQueue[queueNum]--
	}
	return nil
}

// writeErrorGroups queues a write for each changed error group, or a deletion if it has no dead letters left.
func (b *batch) writeErrorGroups() {
	for id, errorGroup := range b.errorGroups.changed {
		key := schema.ErrorGroupKey(id.queue, id.group)
		if errorGroup.Count == 0 {
			b.del(schema.Errors, key)
		} else {
			b.put(schema.Errors, key, schema.AppendErrorGroup(nil, errorGroup))
		}
	}
}

package checkpoint

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"unsafe"

	"qserver/internal/bulk"
	"qserver/storage/keysort"
	"qserver/storage/queue"
	"qserver/storage/schema"
	"qserver/storage/tree"
	"qserver/storage/ulog"
)

// batch turns consecutive log records into changes of the tree: collectChanges gathers them in memory, and write
// executes them. One transaction stores them together with the log position after the last record (invariant I6 of
// package storage). A batch is used only inside File.writeBatch, under the writer lock, which is
// checkpointer.treeMu in package storage.
type batch struct {
	base         schema.Base // the tree's log position and counters; collectChanges advances it
	firstNewID   uint64      // every message that the tree already has is below this ID
	skip         queue.IDSet // new messages that need no row, because a later record removes them
	dueMovesLeft []queue.LaneMove
	now          int64 // Unix ms

	expiredUpTo int64 // Unix ms; dedup IDs that end by then are dropped

	format       int  // newest record format in the tree, including the records read so far
	needsRecount bool // records are missing: the totals must be recounted

	isLargeBody func([]byte) bool // see File.isLargeBody
	onRecord    func(*queue.Op)   // see File.OnRecord
	keyFilter   *keyFilter

	maxRows      int // see maxBatchRows
	writtenBytes int // approximate bytes written and deleted

	tx                *tree.Tx
	changed           map[uint64]*changedRow // messages of the tree that the batch changes
	changedInLogOrder []*changedRow          // the same in log order, which is usually close to key order
	queues            map[uint32]*changedQueue
	pendingValues     map[tableKey][]byte // for the tables Settings, RecurringJobs and Admin; empty deletes the row
	errorGroups       errorGroupCounts
	failures          failureChanges
	leases            leaseChanges
	jobBatches        jobBatchChanges
	memoryBytes       int64 // memory held in addition to the rows: bodies, fields, names and values
	*scratch
}

// scratch is a batch's memory, reused by the next one.
type scratch struct {
	newRows     []newRow // messages that the batch enqueues, ids ascending
	removals    []removal
	dedup       []schema.DedupHashRow
	writes      [schema.AllTables][]treeWrite
	sorter      keysort.Sorter
	currentSlab []byte   // the buffer from which bodies, keys and values are currently allocated
	usedSlabs   [][]byte // standard-size slabs that this batch uses
	freeSlabs   [][]byte // slabs available for reuse
}

// newRow is the state of a message after the records read so far.
type newRow struct {
	queue.Row             // Body points into encoded, unless that is nil or the body is stored apart
	encoded        []byte // the encoded row, or nil if it must be encoded again
	elapsedDueTime int64  // past due time of a row in the ready lane, whose Row.Due is 0 unless it is delayed again
	removed        bool
}

// changedRow is a message that the tree already has, with its state before and after the batch's records.
type changedRow struct {
	newRow
	old    queue.Row // without its body
	oldKey []byte
}

type changedQueue struct {
	schema.Queue
	purgedInBatch bool // by a record of the batch
	deleteRow     bool // delete its row
}

// collectChanges reads the log's next records from reader, and gathers in memory the changes that they make to the
// tree. b.write stores them afterwards. It reads up to endLSN, but stops early once the batch holds maxBytes or has
// enough rows for one transaction.
func (b *batch) collectChanges(tx *tree.Tx, reader *ulog.Reader, endLSN uint64, maxBytes int64) error {
	b.tx = tx
	b.firstNewID = b.base.NextID // b.base has the counters as of the previous batch
	b.changed = make(map[uint64]*changedRow)
	b.queues = make(map[uint32]*changedQueue)
	b.pendingValues = make(map[tableKey][]byte)
	b.errorGroups = errorGroupCounts{tx: tx}

	// The batch was created with a list of delayed messages that have come due. Store them as ready first.
	if err := b.moveDueRows(maxBytes); err != nil {
		return err
	}
	if len(b.dueMovesLeft) > 0 {
		return nil // some moves did not fit, and no record may overtake them
	}

	if err := b.initLeaseChanges(); err != nil {
		return err
	}

	return b.applyRecords(reader, endLSN, maxBytes)
}

// applyRecords applies the records of reader up to endLSN, or until the batch is full.
func (b *batch) applyRecords(reader *ulog.Reader, endLSN uint64, maxBytes int64) error {
	var op queue.Op
	for recordCount := 0; b.base.Position.LSN < endLSN; recordCount++ {
		if b.memoryBytes >= maxBytes || b.full(recordCount) {
			break
		}

		b.tx.Step() // lets other goroutines run now and then
		record, err := reader.Next()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}

		if err := b.applyRecord(record, &op); err != nil {
			return err
		}
	}
	return nil
}

// applyRecord advances the batch's log position past record, and adds its changes. op is the buffer for decoding it.
func (b *batch) applyRecord(record *ulog.Record, op *queue.Op) error {
	b.base.Position = record.Position
	b.base.Place = record.Next
	if record.Gap > 0 { // a repair has dropped records here
		b.needsRecount = true
	}

	if err := schema.DecodeOp(record, op); err != nil {
		return err
	}

	op.LSN = record.LSN
	op.Body = record.Body
	if b.onRecord != nil {
		b.onRecord(op)
	}
	return b.apply(op)
}

// full reports whether the batch has reached its size limit. The number of records has a limit of its own, because
// many records, such as those of skipped messages, need no row.
func (b *batch) full(records int) bool {
	messageRows := len(b.newRows) + changedRowWeight*(len(b.changed)+len(b.jobBatches.changed)) + len(b.removals)
	rows := max(messageRows, len(b.dedup))
	maxRecords := 3 * b.maxRows
	if rows >= b.maxRows || records >= maxRecords {
		return true
	}

	// Many small messages end a batch early, because it holds three copies of each body.
	return rows >= maxBatchRows/4 && b.memoryBytes >= smallBodiesBytes
}

// changedRowWeight estimates the memory of a changed row, relative to a new one. A delayed retry, for example, is decoded, deleted
// from one lane, and written to another lane and to the ID index.
const changedRowWeight = 3

// smallBodiesBytes ends a batch of small messages early. These also fill the index, and a batch holds three copies of each body.
const smallBodiesBytes = 3 << 20

// write executes the collected changes, deletes the rows in toDelete, and stores the new log position.
func (b *batch) write(toDelete garbage) error {
	if err := b.tx.Pack(); err != nil { // stores small rows in sorted runs
		return err
	}

	if err := b.deleteRemoved(); err != nil {
		return err
	}
	if err := b.deleteGarbage(toDelete); err != nil {
		return err
	}

	// These only queue their writes. flush executes them in key order, which is cheapest for the tree.
	b.writeMessages()
	b.writeQueues()
	b.writePendingValues()
	b.writeLeases()
	b.writeErrorGroups()
	b.writeFailures()
	b.writeJobBatches()
	b.writeMeta()
	return b.flush()
}

// writeMessages queues the writes for the messages that the batch has added or changed.
func (b *batch) writeMessages() {
	for i := range b.newRows {
		row := &b.newRows[i]
		if row.removed {
			continue // enqueued and removed within this batch, so the tree never sees it
		}

		isNew := row.ID >= b.firstNewID // the tree cannot have a row with such an ID yet
		b.putNewBody(row)
		b.putMessage(&row.Row, row.encoded, isNew)
	}

	for _, row := range b.changedInLogOrder {
		b.putChanged(row)
	}
}

// writeQueues adds a write or a deletion for the row of each queue that the batch has changed.
func (b *batch) writeQueues() {
	for queueNum, q := range b.queues {
		key := schema.QueueKey(queueNum)
		if q.deleteRow {
			b.del(schema.Queues, key)
		} else {
			value := schema.AppendQueue(nil, &q.Queue)
			b.put(schema.Queues, key, value)
		}
	}
}

// writeMeta queues the rows that recovery needs: how far the tree has got in the log, which record format it has, and
// whether the messages must be recounted. The position and the format are stored twice, so that a repair can do
// without one copy.
func (b *batch) writeMeta() {
	if b.needsRecount {
		b.put(schema.Meta, schema.RecountKey, nil) // only the row's presence matters
	}

	format := binary.AppendUvarint(nil, uint64(b.format))
	b.put(schema.Meta, schema.RecordsKey, format)
	b.put(schema.Format, schema.RecordsKey, format)

	meta := schema.AppendBase(nil, &b.base)
	b.put(schema.Meta, schema.BaseKey, meta)
	b.put(schema.MetaCopy, schema.BaseKey, meta)
}

// reserveSlab returns a buffer (slab) with spare capacity for size bytes, which saves an allocation for each key and
// value. Earlier contents stay valid until reset. Use it like this:
//
//	slab := b.reserveSlab(len(data))
//	slab = append(slab, data...)
//	copied := b.takeAppended(slab)
func (b *batch) reserveSlab(size int) []byte {
	if size <= cap(b.currentSlab)-len(b.currentSlab) {
		return b.currentSlab
	}

	if size <= slabBytes && len(b.freeSlabs) > 0 {
		last := len(b.freeSlabs) - 1
		b.currentSlab = b.freeSlabs[last][:0]
		b.freeSlabs = b.freeSlabs[:last]
	} else {
		b.currentSlab = bulk.Make(max(slabBytes, size))[:0]
	}

	// The next batch reuses the slabs of standard size, but not oversized ones.
	if cap(b.currentSlab) == slabBytes {
		b.usedSlabs = append(b.usedSlabs, b.currentSlab)
	}
	return b.currentSlab
}

// reset empties the buffers, but keeps their memory for the next batch.
func (c *scratch) reset() {
	clear(c.newRows)
	c.newRows = c.newRows[:0]
	c.removals = c.removals[:0]
	c.dedup = c.dedup[:0]

	for i := range c.writes {
		clear(c.writes[i])
		c.writes[i] = c.writes[i][:0]
	}

	c.freeSlabs = append(c.freeSlabs, c.usedSlabs...)
	c.usedSlabs = c.usedSlabs[:0]
	c.currentSlab = nil
}

const slabBytes = 256 << 10

// copyToSlab returns a copy of data in the batch's shared buffer (slab). It is valid until the batch is reset.
func (b *batch) copyToSlab(data []byte) []byte {
	slab := b.reserveSlab(len(data))
	slab = bulk.Append(slab, data)
	return b.takeAppended(slab)
}

// takeAppended takes the result of appending to a reserved slab, and returns the appended bytes.
func (b *batch) takeAppended(grown []byte) []byte {
	start := len(b.currentSlab)
	end := len(grown)
	b.currentSlab = grown
	return grown[start:end:end] // no spare capacity, so that an append cannot overwrite the slab's next value
}

// apply adds the changes of one record to the batch. The byte slices of op are valid only during the call.
func (b *batch) apply(op *queue.Op) error {
	b.base.Apply(op) // advances the store-wide counters, such as the next message ID
	b.memoryBytes += optionalFieldsSize(op.More) + int64(len(op.Name)+len(op.Value)+len(op.Dedup))
	b.format = max(b.format, op.Format())

	if err := b.applyToLeases(op); err != nil {
		return err
	}
	if err := b.applyToJobBatches(op); err != nil {
		return err
	}
	if op.Kind.OfQueue() {
		return b.applyToQueue(op)
	}

	switch op.Kind {
	case queue.KindSettings:
		b.setValue(schema.Settings, schema.SettingsKey(op.Prefix, op.Name), op.Value)
	case queue.KindAdmin:
		b.setValue(schema.Admin, op.Name, op.Value)
	case queue.KindRecurringJob:
		b.setValue(schema.RecurringJobs, op.Name, op.Value)
	}
	return nil
}

// setValue keeps a copy of the new value of a setting, admin key or recurring job. Only the batch's last value for a
// key is written. An empty one deletes the row.
func (b *batch) setValue(table int, key, value []byte) {
	rowKey := tableKey{table: table, key: string(key)}
	b.pendingValues[rowKey] = bytes.Clone(value)
}

// applyToQueue adds to the batch the changes of a record that concerns a queue or one of its messages: first those to
// the queue's counters, and then those to the rows.
func (b *batch) applyToQueue(op *queue.Op) error {
	q, err := b.loadQueue(op)
	if err != nil {
		return err
	}

	q.trackLastRetryDue(op)
	if err := b.updateTotals(q, op); err != nil {
		return err
	}
	if failure := op.HandledFailure(); failure != nil {
		if err := b.countHandledFailure(q.Name, failure); err != nil {
			return err
		}
	}

	switch op.Kind {
	case queue.KindEnqueue:
		return b.applyEnqueue(op)
	case queue.KindRemove, queue.KindRelease, queue.KindReplace, queue.KindCount: // KindCount sets the delivery count
		return b.applyToLiveMessage(op)
	case queue.KindBury, queue.KindRedrive, queue.KindDiscard:
		return b.applyToDeadLetter(op)
	case queue.KindPurge:
		b.applyPurge(q, op)
	case queue.KindForget: // deletes an empty queue
		b.applyForget(q)
	}
	return nil
}

// applyForget deletes a queue, whose counts remain part of the server's totals.
func (b *batch) applyForget(q *changedQueue) {
	b.base.Forgotten.Add(q.Totals)
	q.Totals = queue.Totals{}
	q.Forgotten = true

	// The queue's row must stay while the tree has purged messages of it (q.Sweep). deleteGarbage removes it after them.
	q.deleteRow = !q.Sweep
}

// updateTotals updates the message counters of target, which is op's queue. If op redrives a message from another
// queue, it updates that queue's counters too.
func (b *batch) updateTotals(target *changedQueue, op *queue.Op) (err error) {
	source := target
	if op.Kind == queue.KindRedrive && op.From != op.Queue {
		if source, err = b.loadQueueByNumber(op.From); err != nil {
			return err
		}
	}

	totalsOf := func(queueNum uint32) *queue.Totals {
		if queueNum == op.Queue {
			return &target.Totals
		}
		return &source.Totals
	}
	op.CountIn(totalsOf) // updates the totals in place
	return nil
}

// loadQueueByNumber returns the batch's mutable copy of an existing queue.
func (b *batch) loadQueueByNumber(queueNum uint32) (*changedQueue, error) {
	return b.loadQueue(&queue.Op{Queue: queueNum})
}

// loadQueue returns the batch's mutable copy of op's queue, and loads it from the tree on first use.
func (b *batch) loadQueue(op *queue.Op) (*changedQueue, error) {
	queueNum := op.Queue
	if q := b.queues[queueNum]; q != nil {
		return q, nil
	}

	q := new(changedQueue)
	q.Num = queueNum
	q.Name = string(op.Name)
	b.queues[queueNum] = q
	b.memoryBytes += int64(unsafe.Sizeof(*q))
	if op.Kind == queue.KindCreate {
		return q, nil
	}

	key := schema.QueueKey(queueNum)
	value, found, err := b.tx.Get(schema.Queues, key)
	if err != nil {
		return nil, err
	}
	if !found {
		// The record that created the queue was lost in a repair. Make up a name, and advance the counter of queue
		// numbers, so that no new queue gets the same one.
		q.Name = fmt.Sprintf("lost-%d", queueNum)
		b.base.NextQueue = max(b.base.NextQueue, queueNum+1)
		return q, nil
	}

	b.memoryBytes += int64(len(value))
	q.Queue, err = schema.DecodeQueue(key, value)
	return q, err
}

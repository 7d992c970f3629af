package queue

import (
	"cmp"
	"iter"
	"maps"
	"slices"
	"time"
)

// batchTable holds the unfinished batches. A batch and its state take effect when their records are proposed, and its
// counts when theirs are applied. It therefore cannot finish while any record about it is unapplied.
type batchTable struct {
	byID    sortedMap[uint64, *Batch]
	byName  map[BatchName]*Batch // without those that are ending
	drained map[uint64]*Batch    // for TakeDrainedBatches
	purged  map[uint32]bool      // queues, for endPurges
	bytes   int64

	canceled map[uint64]*cancellation // by ID: see batch_cancel.go

	memberFields *Fields // see Index.Join
}

func newBatchTable() batchTable {
	return batchTable{byID: newSortedMap[uint64, *Batch](), byName: make(map[BatchName]*Batch)}
}

func (all *batchTable) get(id uint64) *Batch {
	b, _ := all.byID.Get(id)
	return b
}

func (all *batchTable) add(b *Batch, now time.Duration) {
	b.activeAt = now
	all.byID.Set(b.ID, b)
	all.byName[b.BatchName] = b
	all.bytes += b.Bytes()
}

// markEnding frees b's name, and keeps anything from joining or finishing it.
func (all *batchTable) markEnding(b *Batch) {
	b.ending = true
	delete(all.drained, b.ID)
	if all.byName[b.BatchName] == b {
		delete(all.byName, b.BatchName)
	}
}

// apply applies a record that names a batch.
func (all *batchTable) apply(op *Op, now time.Duration) {
	b := all.get(op.Batch)
	switch {
	case b == nil && op.OpensBatch():
		opened, _ := DecodeBatch(op.Value) // DecodeHead has validated it
		all.add(opened, now)
	case b == nil: // the member has outlived its batch, and is an ordinary job
	case op.BatchRole == BatchEnd:
		all.markEnding(b)
		all.byID.Delete(b.ID)
		all.bytes -= b.Bytes()
	default:
		all.count(b, op)
	}
}

func (all *batchTable) count(b *Batch, op *Op) {
	all.bytes -= b.Bytes()
	b.Count(op)
	all.bytes += b.Bytes()
	b.lastLSN = max(b.lastLSN, op.LSN)

	if b.Drained() {
		if all.drained == nil {
			all.drained = make(map[uint64]*Batch)
		}
		all.drained[b.ID] = b
	}
}

// notePurge leaves the purge of a queue to endPurges.
func (all *batchTable) notePurge(queue uint32) {
	if all.purged == nil {
		all.purged = make(map[uint32]bool)
	}
	all.purged[queue] = true
}

// endPurges counts consecutive purges, which end at lsn, with one scan of all batches.
func (all *batchTable) endPurges(lsn uint64) {
	for _, b := range entriesOf(all.byID).Scan {
		for queue := range b.Live {
			if all.purged[queue] {
				all.count(b, &Op{Kind: KindPurge, Queue: queue, LSN: lsn})
			}
		}
	}
	all.purged = nil
}

// Drained reports whether b waits neither for its producer nor for a member, as far as applied records show.
func (b *Batch) Drained() bool { return b.State != BatchOpen && len(b.Live) == 0 && !b.ending }

// LastLSN returns the LSN of the last staged or applied record about b or a member, or 0 if the tree has them all.
func (b *Batch) LastLSN() uint64 { return b.lastLSN }

// Batch returns the unfinished batch with this name, or nil.
func (ix *Index) Batch(name BatchName) *Batch { return ix.batches.byName[name] }

// BatchByID returns the unfinished batch with this ID, or nil.
func (ix *Index) BatchByID(id uint64) *Batch {
	if b := ix.batches.get(id); b != nil && !b.ending {
		return b
	}
	return nil
}

// Batches yields the unfinished batches whose IDs are above after, oldest first.
func (ix *Index) Batches(after uint64) iter.Seq[*Batch] {
	return func(yield func(*Batch) bool) {
		entriesOf(ix.batches.byID).Ascend(after+1, func(_ uint64, b *Batch) bool { return b.ending || yield(b) })
	}
}

// BatchBytes returns the approximate memory of all batches. CatalogBytes includes it.
func (ix *Index) BatchBytes() int64 { return ix.batches.bytes }

// HasDrainedBatches reports whether TakeDrainedBatches would return any.
func (ix *Index) HasDrainedBatches() bool { return len(ix.batches.drained) > 0 }

// TakeDrainedBatches returns the batches that a record has left Drained since the last call, oldest first.
func (ix *Index) TakeDrainedBatches() []*Batch {
	drained := maps.Values(ix.batches.drained)
	ix.batches.drained = nil
	return slices.SortedFunc(drained, func(a, b *Batch) int { return cmp.Compare(a.ID, b.ID) })
}

// RestoreBatch adds a batch that was read from the tree.
func (ix *Index) RestoreBatch(b *Batch) { ix.batches.add(b, ix.monotonicNow) }

// KeepOpen restarts the time for which b may be idle.
func (ix *Index) KeepOpen(b *Batch) { b.activeAt = ix.monotonicNow }

// IdleTimeLeft returns how much longer b may stay open without a new member.
func (ix *Index) IdleTimeLeft(b *Batch) time.Duration {
	return max(0, time.Duration(b.Idle)*time.Millisecond-(ix.monotonicNow-b.activeAt))
}

// ProposeBatch adds b, and returns the Op that opens it.
func (ix *Index) ProposeBatch(b *Batch) Op {
	ix.batches.add(b, ix.monotonicNow)
	return Op{Kind: KindBatch, Batch: b.ID, Value: AppendBatch(nil, b)}
}

// ProposeBatchState closes or aborts b, and returns the Op that does so.
func (ix *Index) ProposeBatchState(b *Batch, state BatchState) Op {
	b.State = max(b.State, state)
	return Op{Kind: KindBatch, Batch: b.ID, BatchState: state}
}

// EndBatch makes op also delete b. op enqueues b's callback, which one record makes atomic, or is a bare KindBatch.
func (ix *Index) EndBatch(op *Op, b *Batch) {
	op.Batch = b.ID
	op.BatchRole = BatchEnd
	ix.batches.markEnding(b)
}

// BatchOpStaged must be called for each staged Op that names a batch: see Batch.LastLSN.
func (ix *Index) BatchOpStaged(op *Op) {
	if b := ix.batches.get(op.Batch); b != nil {
		b.lastLSN = op.LSN
	}
}

// Join makes msg a member of b before it is enqueued. Set its other fields first: members without any share one Fields,
// which saves the largest allocation of an enqueue.
func (ix *Index) Join(msg *Message, b *Batch) {
	if msg.fields != nil {
		msg.fields.Batch = b.ID
		return
	}

	if ix.batches.memberFields.batch() != b.ID {
		ix.batches.memberFields = &Fields{Batch: b.ID}
	}
	msg.fields = ix.batches.memberFields
}

// SetBatchResult gives m, the callback of b, the final counts before it is enqueued. Call it after SetFields.
func (m *Message) SetBatchResult(b *Batch, canceled bool) {
	result := b.Status()
	result.Canceled = canceled
	m.fields = m.fields.With(&Fields{BatchResult: &result})
}

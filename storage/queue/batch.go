package queue

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"
)

// A batch counts its members as a queue's Totals count its messages: by the records that add and remove them. A job
// ends with exactly one record however often it runs, so it cannot count twice.

// BatchName identifies an unfinished batch. Queue is that of its callback.
type BatchName struct{ Queue, Name string }

// String returns the reference by which clients join the batch, as in "reports:import7", or "" for the zero value.
func (n BatchName) String() string {
	if n.Name == "" {
		return ""
	}
	return n.Queue + ":" + n.Name
}

// BatchState is how far a batch's producer has got. It only ever increases. The values are part of the log's format.
type BatchState uint8

// The states of a batch.
const (
	BatchOpen    BatchState = 0
	BatchClosed  BatchState = 1 // the producer has added all members
	BatchAborted BatchState = 2 // the producer has failed or fallen silent, or a repair may have lost members
)

// String returns "open", "closed" or "aborted".
func (s BatchState) String() string { return [...]string{"open", "closed", "aborted"}[s] }

// BatchRole is what a record means to its batch, beyond its kind. The values are part of the log's format.
type BatchRole uint8

// The roles of a record. Most records have none.
const (
	BatchEnd        BatchRole = 1 // it deletes the batch: the KindEnqueue of the callback, or a KindBatch
	BatchRetry      BatchRole = 2 // KindEnqueue: the message is a copy of a member that is about to be acked
	BatchSuperseded BatchRole = 3 // KindRemove: the member was replaced and not acked, although the reason is Failed
)

// BatchStatus is a batch as clients see it. Total = Pending + Done + Dead + Removed.
type BatchStatus struct {
	BatchName
	ID     uint64
	State  BatchState
	Opened int64 // Unix ms

	Canceled bool // its State is then BatchAborted

	Total, Pending, Done, Dead, Removed int64
}

// Succeeded reports whether the producer has closed the batch, and every member has been acked.
func (s *BatchStatus) Succeeded() bool { return s.State == BatchClosed && s.Done == s.Total }

// Batch is a job, the callback, that is enqueued once a set of other jobs, the members, has ended.
type Batch struct {
	BatchName
	ID       uint64 // the LSN of the record that opened it, so that a reused name inherits no members
	Opened   int64  // Unix ms
	Idle     int64  // ms for which it stays open without a new member
	Callback Callback

	State                BatchState
	Live                 map[uint32]int64 // pending members by queue number, because a purge names no messages
	Acked, Dead, Removed int64
	Retries              int64 // members that joined as copies of others

	// The remaining fields exist only in the index.
	Refusal  string        // why the last attempt to enqueue the callback has failed
	activeAt time.Duration // monotonic time from which Idle counts
	lastLSN  uint64        // of the last record about the batch or a member, staged or applied
	ending   bool          // the record that deletes it is staged
}

// Callback is the message that a batch enqueues. It never changes.
type Callback struct {
	Body, Trace []byte
	Dedup       []byte // of the request that opened the batch
	Flags, Pri  uint32
	HasPri      bool // otherwise the queue's priority setting applies, if any
}

// Status returns b's counts. A retry and the ack of its original cancel out, so that the counts show jobs.
func (b *Batch) Status() BatchStatus {
	status := BatchStatus{
		BatchName: b.BatchName,
		ID:        b.ID,
		State:     b.State,
		Opened:    b.Opened,
		Done:      max(0, b.Acked-b.Retries),
		Dead:      b.Dead,
		Removed:   b.Removed,
	}

	if b.Dead < 0 { // release 1.9 has redriven an expired member, and subtracted it from the wrong count
		status.Dead, status.Removed = 0, max(0, b.Removed+b.Dead)
	}

	for _, count := range b.Live {
		status.Pending += count
	}
	status.Total = status.Pending + status.Done + status.Dead + status.Removed
	return status
}

// Count adds a purge, or a record about b or one of its members, to b. It is not for the records that open and delete
// b. The index, checkpoints and the data directory check all use Count, so they agree.
func (b *Batch) Count(op *Op) {
	switch op.Kind {
	case KindBatch:
		b.State = max(b.State, op.BatchState)
	case KindEnqueue:
		b.addLive(op.Queue, 1)
		if op.BatchRole == BatchRetry {
			b.Retries++
		}
	case KindRemove:
		b.addLive(op.Queue, -1)
		if op.Reason == Acked || (op.Reason == Failed && op.BatchRole != BatchSuperseded) {
			b.Acked++
		} else {
			b.Removed++
		}
	case KindBury:
		b.addLive(op.Queue, -1)
		if op.buriesExpired() {
			b.Removed++
		} else {
			b.Dead++
		}
	case KindRedrive:
		b.addLive(op.Queue, 1)
		switch {
		case op.takesExpired() && b.Removed > 0: // release 1.9 counts its burial as dead
			b.Removed--
		case op.DiedAt != 0:
			b.Dead--
		default:
			b.addLive(op.From, -1)
		}
	case KindDiscard: // a deleted dead letter still counts as dead, so only ProposeProvenAck names the batch
		b.Dead--
		b.Acked++
	case KindPurge:
		b.Removed += b.Live[op.Queue]
		delete(b.Live, op.Queue)
	}
}

func (b *Batch) addLive(queue uint32, delta int64) {
	if b.Live == nil {
		b.Live = make(map[uint32]int64)
	}

	if count := b.Live[queue] + delta; count == 0 {
		delete(b.Live, queue)
	} else {
		b.Live[queue] = count
	}
}

// Memory costs in bytes. batchCost includes the entries in the index's tables, and a small Batch.Live.
const (
	batchCost      = 640
	batchQueueCost = 40
)

// Bytes returns the approximate memory use of b.
func (b *Batch) Bytes() int64 {
	textLen := len(b.Queue) + len(b.Name) + cap(b.Callback.Body) + len(b.Callback.Trace) + len(b.Callback.Dedup)
	return int64(batchCost + textLen + batchQueueCost*len(b.Live))
}

// OpensBatch reports whether op creates the batch in op.Value.
func (op *Op) OpensBatch() bool { return op.Kind == KindBatch && len(op.Value) > 0 }

// AppendBatch appends b as the log and the tree store it.
func AppendBatch(buf []byte, b *Batch) []byte {
	buf = appendBatchName(buf, b.BatchName)
	buf = appendUvarints(buf, b.ID, uint64(b.State), uint64(b.Opened), uint64(b.Idle))
	buf = appendUvarints(buf, uint64(b.Acked), uint64(b.Dead), uint64(b.Removed), uint64(b.Retries))

	buf = appendUvarints(buf, uint64(len(b.Live)))
	for _, queue := range slices.Sorted(maps.Keys(b.Live)) { // sorted, so that all nodes store the same bytes
		buf = appendUvarints(buf, uint64(queue), uint64(b.Live[queue]))
	}

	var hasPri uint64
	if b.Callback.HasPri {
		hasPri = 1
	}
	buf = appendUvarints(buf, uint64(b.Callback.Flags), uint64(b.Callback.Pri), hasPri)
	buf = appendBytes(buf, b.Callback.Trace)
	buf = appendBytes(buf, b.Callback.Dedup)
	return appendBytes(buf, b.Callback.Body)
}

// DecodeBatch reverses AppendBatch. The result does not point into value.
func DecodeBatch(value []byte) (*Batch, error) {
	dec := decoder{buf: value}
	b := &Batch{
		BatchName: dec.batchName(),
		ID:        dec.u64(),
		State:     dec.batchState(),
		Opened:    dec.time(),
		Idle:      dec.time(),
		Acked:     int64(dec.u64()),
		Dead:      int64(dec.u64()),
		Removed:   int64(dec.u64()),
		Retries:   int64(dec.u64()),
	}

	for queues := dec.u64(); queues > 0 && dec.err == nil; queues-- {
		b.addLive(dec.u32(), int64(dec.u64()))
	}

	b.Callback = Callback{
		Flags:  dec.u32(),
		Pri:    dec.u32(),
		HasPri: dec.u64() != 0,
		Trace:  bytes.Clone(dec.bytes()),
		Dedup:  bytes.Clone(dec.bytes()),
		Body:   bytes.Clone(dec.bytes()),
	}

	if err := dec.finish(); err != nil {
		return nil, fmt.Errorf("batch: %w", err)
	}
	return b, nil
}

// resultCanceled is the state that the result of a canceled batch stores. No finished batch is open, so the value is
// free, and release 1.9 can decode it: it reports a batch that is open and has not succeeded.
const resultCanceled = BatchOpen

// encodeBatchResult returns the value of the field BatchResult. No member of a finished batch is pending.
func encodeBatchResult(s *BatchStatus) []byte {
	state := s.State
	if s.Canceled {
		state = resultCanceled
	}

	buf := appendBatchName(nil, s.BatchName)
	buf = appendUvarints(buf, s.ID, uint64(state), uint64(s.Opened))
	return appendUvarints(buf, uint64(s.Done), uint64(s.Dead), uint64(s.Removed))
}

// batchResult reads a byte string that encodeBatchResult has returned.
func (d *decoder) batchResult() *BatchStatus {
	dec := decoder{buf: d.bytes()}
	result := &BatchStatus{
		BatchName: dec.batchName(),
		ID:        dec.u64(),
		State:     dec.batchState(),
		Opened:    dec.time(),
		Done:      int64(dec.u64()),
		Dead:      int64(dec.u64()),
		Removed:   int64(dec.u64()),
	}
	result.Total = result.Done + result.Dead + result.Removed
	if result.State == resultCanceled {
		result.State, result.Canceled = BatchAborted, true
	}

	if err := dec.finish(); err != nil {
		d.fail(err)
	}
	return result
}

func appendBatchName(buf []byte, name BatchName) []byte {
	buf = appendBytes(buf, []byte(name.Queue))
	return appendBytes(buf, []byte(name.Name))
}

func (d *decoder) batchName() BatchName {
	return BatchName{Queue: string(d.bytes()), Name: string(d.bytes())}
}

func (d *decoder) batchState() BatchState {
	state := d.u64()
	if state > uint64(BatchAborted) {
		d.fail(errors.New("unknown state of a batch"))
		return 0
	}

	return BatchState(state)
}

package queue

import (
	"hash/crc32"
	"math"
)

// Death is what an imported dead letter keeps of its past.
type Death struct {
	Deliveries uint32
	Error      []byte // at most MaxError bytes
	Key        string // its job key, which it holds against no other job until it is redriven
}

// NeverDue returns the due time with which an imported dead letter is enqueued, in Unix ms around the year 2106. If a
// crash or a failover keeps that record but not the burial, the message is left delayed. The time depends on its dedup
// ID, so that a repeated import can find it.
func NeverDue(dedupID []byte) int64 { return math.MaxUint32*1000 - int64(crc32.ChecksumIEEE(dedupID)) }

// ProposeBuryImported returns the Op that makes msg a dead letter, while the record that enqueues it is still pending.
// That does not count as a failure in the queue's statistics.
func (ix *Index) ProposeBuryImported(msg *Message, death Death) Op {
	ix.memory.markLeaving(msg.ID)
	msg.state = Leaving // applyEnqueue counts it as leaving
	return ix.proposeDeath(msg, death)
}

// ProposeBuryImportedRow is ProposeBuryImported for a message that was left delayed. ok is false if row is out of date.
func (ix *Index) ProposeBuryImportedRow(q *Queue, row *Row, death Death) (op Op, ok bool) {
	msg := ix.takeOutOfLane(q, LaneDelayed, row)
	if msg == nil {
		return Op{}, false
	}
	return ix.proposeDeath(msg, death), true
}

func (ix *Index) proposeDeath(msg *Message, death Death) Op {
	ix.catalog.bytes.ensureConsumers(msg.queue)

	op := ix.proposeBury(Dying{msg: msg, error: death.Error, fallbackError: "imported"})
	op.Count = death.Deliveries
	op.More.Key = death.Key
	op.Fate = FateBuried
	return op
}

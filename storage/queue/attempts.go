package queue

import "cmp"

// This file proposes the records that save attempt counts and backoffs.

// proposeDelay returns the Op that delays m, which is reserved or leaving, until due, with count as its number of
// failed deliveries.
func (ix *Index) proposeDelay(m *Message, count uint32, due int64, f *Fields) Op {
	m.state = Leaving
	m.queue.unappliedOps++
	op := m.newOp(KindRelease)
	op.Count = count
	op.NewDue = due
	op.More = ix.rules.withHoldIfOrdered(m, f)
	return op
}

// ProposeOutcome returns the Op that delays d's message for its backoff, buries it, or removes it as superseded.
func (ix *Index) ProposeOutcome(d Dying) Op {
	switch d.retryAt {
	case 0:
		return ix.ProposeBury(d)
	case neverRetried:
		return ix.proposeSuperseded(d)
	}
	var errorText []byte
	if _, storedError := d.m.Told(); len(storedError) == 0 {
		errorText = []byte(d.fallbackError)
	}
	op := ix.proposeDelay(d.m, d.m.Deliveries, d.retryAt, ix.deliveryFields(d.m, d.lastDelivery, errorText))
	if d.failure {
		ix.markFailure(&op, d.fallbackError)
	}
	return op
}

// markFailure tells replicas that op, a KindRelease without an error from the worker, ends a failed attempt. Without
// the mark, it looks like an expected release. No message keeps GroupText, so releases 1.2 to 1.5 ignore it.
func (ix *Index) markFailure(op *Op, why string) {
	if ix.Format() >= Format4 {
		op.More = cmp.Or(op.More, new(Fields))
		op.More.GroupText = []byte(why)
	}
}

// releaseFailure returns why the attempt that a KindRelease ends has failed. The result is empty if it has not.
func releaseFailure(op *Op) []byte {
	fields := op.More
	if fields == nil {
		return nil
	}
	if len(fields.GroupText) > 0 {
		return fields.GroupText
	}

	workerLost := string(fields.Error) == causes[CauseLapsed].text || string(fields.Error) == causes[CauseDisconnected].text
	if fields.Suspect && workerLost {
		return nil
	}
	return fields.Error
}

// HasAttempts reports whether ProposeAttempt has work.
func (ix *Index) HasAttempts() bool { return len(ix.memory.unloggedAttempts) > 0 }

// ProposeAttempt dequeues one failed attempt or new suspect, and returns the record that saves it. HasAttempts must be
// true. ok is false if no record is needed any more, or if room is false because the log is full. In the latter case,
// ProposeCounts saves the count later.
func (ix *Index) ProposeAttempt(logHasRoom bool) (op Op, ok bool) {
	m := ix.memory.unloggedAttempts[0]
	ix.memory.unloggedAttempts[0] = nil
	ix.memory.unloggedAttempts = ix.memory.unloggedAttempts[1:]
	readyOrReserved := m.state == Ready || m.state == Reserved
	if !logHasRoom || !m.countUnsaved || !readyOrReserved || m.queue.isPurged(m.stamp()) {
		return Op{}, false
	}
	return m.proposeDeliveryCount(ix.deliveryFields(m, 0 /* lastDeliveredAt */, nil /* errorText */)), true
}

package queue

import (
	"slices"
	"strconv"

	"qserver/internal/apitypes"
	"qserver/storage/settings"
)

// In a retry in place, a framework that retries a job itself writes the retry into the running message, instead of
// enqueuing a copy and acking the original. No single record can do that, so it takes up to three:
//
//  1. A KindReplace sets the body, the expiry and the count of attempts.
//  2. A KindRedrive within the queue erases what earlier deliveries have left, such as an error. It is written only if
//     there is something to erase. It cannot replace the first record, because it changes neither size nor expiry.
//  3. A KindRelease sets the due time, and the new position or the hold on an ordered group. It carries the failure.
//
// The master applies them together, and withholds the message until the last. If the log ends after an earlier one, the
// job is ready at its old position, with the new body: it runs early, but is neither lost nor overtaken.

// NextRun describes the job that a retry in place turns a message into. Times are Unix ms.
type NextRun struct {
	Body            []byte
	BodySum         uint32
	Flags, Priority uint32
	Due             int64
	Expire          int64  // 0: never
	Error, Class    []byte // of the run that has ended; without Error, it did not fail
}

// ProposeRetryInPlace ends a reservation, and returns the records that turn its message into next. The caller must
// stage them together and in order, each with its Body.
func (ix *Index) ProposeRetryInPlace(reservation *Reservation, next *NextRun) []Op {
	ix.retried.add(reservation.Receipt)
	ix.CountWork(reservation)
	if len(next.Error) > 0 {
		ix.Record(reservation, apitypes.OutcomeHandled, true /* failed */, next.Error)
	} else {
		ix.Record(reservation, apitypes.OutcomeReleased, false /* failed */, nil /* errorText */)
	}

	msg := reservation.Msg
	if reservation.superseded {
		return []Op{ix.proposeDroppedRetry(reservation, next)}
	}

	// An ordered group ignores the new priority, by which later jobs could overtake this one.
	isOrdered := ix.GroupLimitOf(msg) == settings.GroupOrdered
	if next.Priority != msg.Pri && !isOrdered {
		return ix.proposeRetryAsCopy(reservation, next)
	}

	replace := ix.proposeNewContent(reservation, next.Body, next.BodySum, next.Flags, next.Expire)
	replace.Withholds = true
	ops := []Op{replace}

	if msg.HasHistory() {
		redrive := ix.proposeFreshStart(msg, next)
		ops = append(ops, redrive)
		msg = redrive.Msg
	}

	release := ix.proposeDelay(msg, 0 /* count */, next.Due, nil /* fields */)
	if !isOrdered {
		ix.sendToBack(&release)
	}
	ix.describeRetry(release.More, reservation.Receipt, next)
	return append(ops, release)
}

// HasHistory reports whether deliveries have left a mark on m, other than its count of attempts.
func (m *Message) HasHistory() bool {
	if m.firstDelivery() != 0 {
		return true
	}

	f := m.fields
	return f != nil && (f.Last != 0 || f.Suspect || len(f.Error) > 0 || len(f.Worker) > 0)
}

// successor returns a message with the content of next, the producer's fields of m, and no history. Its stamp and
// position come from place.
func (m *Message) successor(next *NextRun, place *Fields) *Message {
	fields := m.fields.copyToPlace(place)
	fields.Error = nil
	fields.First = 0
	fields.Last = 0
	fields.Back = 0

	return &Message{
		Pri:      m.Pri,
		Flags:    next.Flags,
		Size:     uint32(len(next.Body)),
		Body:     next.Body,
		BodySum:  next.BodySum,
		Enqueued: m.Enqueued,
		Expire:   next.Expire,
		queue:    m.queue,
		fields:   KeptFields(fields),
	}
}

// proposeFreshStart returns the KindRedrive that replaces msg, which is withheld, by a message without its history.
// Unlike an operator's redrive, it keeps the stamp and the position.
func (ix *Index) proposeFreshStart(msg *Message, next *NextRun) Op {
	fresh := msg.successor(next, &Fields{Stamp: msg.fields.stamp(), Position: msg.fields.position()})
	fresh.ID = msg.ID
	fresh.withholdUntilApplied()
	ix.memory.keys.add(fresh) // takes over the entry of msg

	op := fresh.newRedriveOp(msg.queue, &Row{Due: msg.Due})
	op.Old = msg
	op.Body = next.Body
	op.Withholds = true
	return op
}

// proposeRetryAsCopy returns the records that replace a reserved message by one with a new ID. That is the only way to
// change a priority, because records find their message by it. In this order, a crash between them loses nothing.
func (ix *Index) proposeRetryAsCopy(reservation *Reservation, next *NextRun) []Op {
	msg := reservation.Msg.successor(next, &Fields{})
	msg.Pri = next.Priority
	msg.Enqueued = ix.now
	if next.Due > ix.now {
		msg.Due = next.Due
	}

	enqueue := ix.ProposeEnqueue(msg.queue, msg, nil /* dedupID */, 0 /* dedupUntil */)
	enqueue.Body = next.Body
	if enqueue.Batch != 0 {
		enqueue.BatchRole = BatchRetry
	}

	if len(next.Error) == 0 {
		return []Op{enqueue, ix.ProposeAck(reservation)}
	}
	return []Op{enqueue, ix.proposeAckOfRetried(reservation, next)}
}

// proposeAckOfRetried returns the record that removes a message whose run has failed. It has the receipt too, unlike the
// removal after any other run, because fields would mark that as a failure.
func (ix *Index) proposeAckOfRetried(reservation *Reservation, next *NextRun) Op {
	op := ix.ProposeAckFailed(reservation, next.Error, next.Class)
	op.More.setRetriedReceipt(reservation.Receipt)
	return op
}

// proposeDroppedRetry returns the record that removes a superseded message instead of retrying it. It keeps the failure.
func (ix *Index) proposeDroppedRetry(reservation *Reservation, next *NextRun) Op {
	if len(next.Error) == 0 {
		ix.removeFromHolder(reservation)
		return ix.proposeSuperseded(Dying{msg: reservation.Msg})
	}

	op := ix.proposeAckOfRetried(reservation, next)
	op.BatchRole = BatchSuperseded
	op.Fate = FateReplaced
	return op
}

// describeRetry adds the receipt and the failure, if any, to the fields of a retry's KindRelease. It borrows fields that
// no message keeps. Release 1.9 counts the failed attempt, but does not add it to a FailureGroup.
func (ix *Index) describeRetry(fields *Fields, receipt uint64, next *NextRun) {
	fields.setRetriedReceipt(receipt)

	if len(next.Error) > 0 {
		fields.ErrorClassText = next.Error
		fields.Class = next.Class[:min(len(next.Class), maxClass)]
		fields.Next = ix.now
	}
}

func (f *Fields) setRetriedReceipt(receipt uint64) {
	f.RecurringJob = strconv.AppendUint(nil, receipt, 10)
}

// NoteRetriedReceipt remembers the receipt in op, if that ends a retry of another master, or from before a restart.
func (ix *Index) NoteRetriedReceipt(op *Op) {
	endsDelivery := op.Kind == KindRelease || op.Kind == KindRemove
	if !endsDelivery || op.proposedLocally() || op.More == nil || len(op.More.RecurringJob) == 0 {
		return
	}

	if receipt, err := strconv.ParseUint(string(op.More.RecurringJob), 10, 64); err == nil {
		ix.retried.add(receipt)
	}
}

// WasRetried reports whether the reservation with this receipt is known to have ended in a retry in place, whose records
// may only be staged. A worker that resends its retry after a lost reply would otherwise enqueue a copy as well.
func (ix *Index) WasRetried(receipt uint64) bool { return slices.Contains(ix.retried.ring, receipt) }

// HandledFailure returns the failure that a worker has reported with an ack or a retry in place, or nil if op has none.
func (op *Op) HandledFailure() *Fields {
	switch {
	case op.Kind == KindRemove:
		return op.More
	case op.Kind == KindRelease && op.More != nil && op.More.Next != 0:
		return &Fields{Died: op.More.Next, Error: op.More.ErrorClassText, Class: op.More.Class}
	}
	return nil
}

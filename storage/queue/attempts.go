package queue

// This file proposes the records that save attempt counts and backoffs.

// proposeDelay returns the Op that delays msg, which is reserved or leaving, until due, with count as its number of
// failed deliveries.
func (ix *Index) proposeDelay(msg *Message, count uint32, due int64, fields *Fields) Op {
	msg.state = Leaving
	msg.queue.unappliedOps++

	op := msg.newOp(KindRelease)
	op.Count = count
	op.NewDue = due
	op.More = ix.rules.withHoldIfOrdered(msg, fields)
	return op
}

// ProposeOutcome returns the log record for a message whose delivery has ended without an ack. The record makes it a
// dead letter, removes it, or delays it until its retry.
func (ix *Index) ProposeOutcome(outcome Dying) Op {
	switch outcome.retryAt {
	case 0: // no retry was scheduled
		return ix.ProposeBury(outcome)
	case neverRetried: // a newer message has its job key
		return ix.proposeSuperseded(outcome)
	}

	// Use the fallback only if the message has no error yet. Replicas take an error for a failure.
	var errorText []byte
	onlyMoves := outcome.toBack && !outcome.failure
	if _, storedError := outcome.msg.Told(); len(storedError) == 0 && !onlyMoves {
		errorText = []byte(outcome.fallbackError)
	}

	fields := ix.deliveryFields(outcome.msg, outcome.lastDelivery, errorText)
	op := ix.proposeDelay(outcome.msg, outcome.msg.Deliveries, outcome.retryAt, fields)
	if outcome.toBack {
		ix.sendToBack(&op)
	}
	if outcome.failure {
		ix.markFailure(&op, outcome.fallbackError)
	}
	return op
}

// markFailure tells replicas that op, a KindRelease without an error from the worker, ends a failed attempt. Without
// the mark, it looks like an expected release. No message keeps ErrorClassText, so releases 1.2 to 1.5 ignore it.
func (ix *Index) markFailure(op *Op, reason string) {
	if op.More == nil {
		op.More = new(Fields)
	}
	op.More.ErrorClassText = []byte(reason)
}

// releaseFailure returns the error with which a job failed, given the record that released it for a retry. The result
// is empty if the job did not fail. Replicas and recovery use it to count the failures that the master has seen.
func releaseFailure(op *Op) []byte {
	fields := op.More
	if fields == nil || fields.givenBack() {
		return nil
	}

	// If the worker gave no error, markFailure has put the server's own reason in ErrorClassText. It borrows that field
	// because older versions ignore it here.
	if len(fields.ErrorClassText) > 0 {
		return fields.ErrorClassText
	}

	// A message that is only suspected of having crashed its worker has not failed.
	workerLost := string(fields.Error) == causes[CauseLapsed].text ||
		string(fields.Error) == causes[CauseDisconnected].text
	if fields.Suspect && workerLost {
		return nil
	}
	return fields.Error
}

// HasAttempts reports whether any message is waiting for ProposeAttempt to save its attempt count.
func (ix *Index) HasAttempts() bool { return len(ix.memory.unloggedAttempts) > 0 }

// ProposeAttempt returns a log record that lets a message's attempt count survive a restart, along with any suspicion
// that it has crashed a worker. It takes the next message that waits for one, so HasAttempts must be true.
//
// ok is false if the message no longer needs the record. It is also false if the log has no space, in which case
// ProposeCounts saves the count later.
func (ix *Index) ProposeAttempt(logHasRoom bool) (op Op, ok bool) {
	msg := ix.memory.unloggedAttempts[0]
	ix.memory.unloggedAttempts[0] = nil
	ix.memory.unloggedAttempts = ix.memory.unloggedAttempts[1:]

	if !logHasRoom || !msg.countUnsaved {
		return Op{}, false
	}
	readyOrReserved := msg.state == Ready || msg.state == Reserved
	if !readyOrReserved || msg.queue.isPurged(msg.stamp()) {
		return Op{}, false
	}

	fields := ix.deliveryFields(msg, 0 /* lastDeliveredAt */, nil /* errorText */)
	return msg.proposeDeliveryCount(fields), true
}

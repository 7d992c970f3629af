package queue

import "cmp"

// A set replaces the waiting message that has its job key, but cannot change a running one. It supersedes that one
// instead: the message is removed when it would wait again.
//
// The mark is not stored. A superseded reservation is logged as a lease, and the next master marks it again if its
// successor is still live.

// Supersede keeps the running jobs of q that have this job key from being retried, because a newer message replaces
// them. It marks them to be removed instead, and reports whether any was not marked before.
//
// The caller must first queue the newer message for the log. Otherwise a crash could keep the removal and lose the
// replacement.
func (ix *Index) Supersede(q *Queue, key string) (marked bool) {
	if q.reserved == 0 {
		return false
	}

	ix.memory.keys.eachNewestFirst(q, key, ix.nextID, func(item keyItem) bool {
		reservation := item.msg.reservation
		if item.msg.state != Reserved || reservation.superseded {
			return true
		}

		// The mark exists only in memory. Log the reservation, however young it is, so that the next master knows that
		// the job was running and can mark it again.
		reservation.superseded = true
		reservation.logState.oldEnough = true
		marked = true
		if !reservation.logState.logged {
			ix.leases.log.scheduleRecord(reservation)
		}
		return true
	})
	return marked
}

// HasNewer reports whether a message with the key of keyed and a higher ID is reserved. An update must then not reuse
// keyed, because FindSuccessor takes the highest ID for the latest version.
func (ix *Index) HasNewer(keyed Keyed) (found bool) {
	ix.memory.keys.eachNewestFirst(keyed.queue, keyed.Key(), ix.nextID, func(item keyItem) bool {
		if item.id <= keyed.ID {
			return false // the remaining messages are older still
		}

		found = item.msg.state == Reserved
		return !found
	})
	return found
}

// Superseded reports whether r's message is removed instead of being delivered again.
func (r *Reservation) Superseded() bool { return r.superseded }

// Keyed returns the resumed reservations that have a job key. Each needs FindSuccessor.
func (lr *LeaseResumer) Keyed() []*Reservation { return lr.keyed }

// FindSuccessor runs one step of the search for the newest message with the reservation's job key. It marks the
// reservation as superseded if that message was enqueued after the reserved one. Only a set or replace can have done
// so. A message that was redriven or moved here, whose stamp differs from its ID, proves nothing.
func (lr *LeaseResumer) FindSuccessor(reservation *Reservation, search *KeySearch) KeyStep {
	search.Key = reservation.Msg.Key()
	search.Use = KeyToShow
	search.promoting = true

	newest, step := lr.ix.FindKey(reservation.Msg.queue, search)
	enqueuedHere := newest.Message != nil && newest.stamp() == newest.ID
	reservation.superseded = enqueuedHere && newest.ID > reservation.Msg.stamp()
	return step
}

// neverRetried is the Dying.retryAt of a superseded message.
const neverRetried = -1

// retireSuperseded ends reservation, whose job a newer one with the same key has replaced, and schedules the removal of
// its message. It records an error text only if the attempt was a failure.
func (ix *Index) retireSuperseded(reservation *Reservation, report *Report, result outcome) {
	dying := Dying{msg: reservation.Msg, retryAt: neverRetried}
	switch {
	case !result.failure: // there is no error to record
	case len(report.Error) > 0:
		dying.error = report.Error
	case report.Cause == CauseFailed: // a failure without an error text is described as a release
		dying.error = []byte(causes[CauseReleased].text)
	default:
		dying.error = []byte(causes[report.Cause].text)
	}

	ix.retire(dying)
}

// proposeSuperseded returns the Op that removes a dying message, which a newer one with the same job key replaced while
// it ran. If the job failed, the Op records the error and its time.
func (ix *Index) proposeSuperseded(dying Dying) Op {
	op := ix.ProposeRemove(dying.msg, Deleted)
	op.Fate = cmp.Or(op.Fate, FateReplaced) // unless its batch was canceled
	if dying.error != nil {
		op.Reason = Failed
		op.BatchRole = BatchSuperseded
		op.More = &Fields{Died: ix.now, Error: dying.error}
	}
	return op
}

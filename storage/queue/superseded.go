package queue

// A set replaces the waiting message that has its job key, but cannot change a running one. It supersedes that one
// instead: the message is removed when it would wait again.
//
// The mark is not stored. A superseded reservation is logged as a lease, and the next master marks it again if its
// successor is still live.

// Supersede marks the reservations of q that have this job key, and reports whether any was not marked before. The
// record of their successor must already be staged, so that no log has a removal without it.
func (ix *Index) Supersede(q *Queue, key string) (marked bool) {
	if q.reserved == 0 {
		return false
	}
	ix.memory.keys.eachNewestFirst(q, key, ix.nextID, func(it keyItem) bool {
		if r := it.m.reservation; it.m.state == Reserved && !r.superseded {
			r.superseded = true
			r.logState.oldEnough = true
			marked = true
			if !r.logState.logged {
				ix.leases.log.scheduleRecord(r)
			}
		}
		return true
	})
	return marked
}

// HasNewer reports whether a message with the key of k and a higher ID is reserved. An update must then not reuse k,
// because FindSuccessor takes the highest ID for the latest version.
func (ix *Index) HasNewer(k Keyed) (found bool) {
	ix.memory.keys.eachNewestFirst(k.queue, k.Key(), ix.nextID, func(it keyItem) bool {
		found = it.id > k.ID && it.m.state == Reserved
		return !found && it.id > k.ID
	})
	return found
}

// Superseded reports whether r's message is removed instead of being delivered again.
func (r *Reservation) Superseded() bool { return r.superseded }

// Keyed returns the resumed reservations that have a job key. Each needs FindSuccessor.
func (lr *LeaseResumer) Keyed() []*Reservation { return lr.keyed }

// FindSuccessor is FindKey for the newest message with the key of r. Only a set or replace can have enqueued that one
// while r's message was live, so it then supersedes r. A message that was redriven or moved here proves nothing.
func (lr *LeaseResumer) FindSuccessor(r *Reservation, s *KeySearch) KeyStep {
	s.Key = r.Msg.Key()
	s.Use = KeyToShow
	s.promoting = true
	newest, step := lr.ix.FindKey(r.Msg.queue, s)
	r.superseded = newest.Message != nil && newest.stamp() == newest.ID && newest.ID > r.Msg.stamp()
	return step
}

// neverRetried is the Dying.retryAt of a superseded message.
const neverRetried = -1

// retireSuperseded ends r, and leaves the removal of its message for TakeDying.
func (ix *Index) retireSuperseded(r *Reservation, report *Report, result outcome) {
	dying := Dying{m: r.Msg, retryAt: neverRetried}
	switch {
	case !result.failure:
	case len(report.Error) > 0:
		dying.error = report.Error
	case report.Cause == CauseFailed:
		dying.error = []byte(causes[CauseReleased].text)
	default:
		dying.error = []byte(causes[report.Cause].text)
	}
	ix.retire(dying)
}

// proposeSuperseded returns the Op that removes d's message: as a handled failure if it has failed, otherwise like any
// replaced message.
func (ix *Index) proposeSuperseded(d Dying) Op {
	op := ix.ProposeRemove(d.m, Deleted)
	if d.error != nil {
		op.Reason = Failed
		op.More = &Fields{Died: ix.now, Error: d.error}
	}
	return op
}

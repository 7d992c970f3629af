package queue

// A worker that has skipped a job stays one reply behind (see plain_ack.go). If its leases expire first, placeholders
// absorb all its acks and its jobs repeat. A slow prefetching client sends the same commands, so the placeholders must
// stay: without them, its acks would delete jobs that it has not run.
//
// Instead, a lagging client's late ack parks the delivery that it means in the skipping reading. The message becomes a
// provisional dead letter, so that it does not run again, and leaves a placeholder. An ack that reaches this
// placeholder removes the dead letter, because the job is then finished in both readings. A failure or a disconnect
// makes it final.

// parkedError is the error of a parked message. It is no longer than skippedError.
const parkedError = skippedPrefix + "sent a late ack that may have meant this job\n" +
	"The job probably finished, unless the worker prefetches. Ack by receipt to avoid this."

// placeholderMemoryUnits is the memory of a parked message's placeholder, in units of provisionalCost.
const placeholderMemoryUnits = 4

// replyLag tracks how far a client's replies have fallen behind its leases since its list was last empty.
type replyLag struct {
	lateUpToReceipt      uint64 // the newest receipt when replies began to land on placeholders; 0: the last reply was in time
	expiredWhileIdle     bool   // a lease has expired while the client found no work
	lateAfterIdle        bool   // a reply has been late since expiredWhileIdle was set
	stuck                bool   // its replies will not catch up with its leases: see deliveryList.noteLeaseExpiry
	lagging              bool   // it has been reported, and its late acks park messages
	lateAckMayMeanNewest bool   // the last command was a lagging client's late ack, and the first reply to the newest delivery
}

// noteLeaseExpiry records that a reservation's lease has expired. It marks the client as stuck if its replies seem
// unable to catch up with its leases.
func (l *deliveryList) noteLeaseExpiry(reservation *Reservation) {
	if l.watch.lastGetMissed {
		l.expiredWhileIdle = true
	}

	// One slow job makes the replies up to lateUpToReceipt late, but no further ones.
	beyondOneSlowJob := l.lateUpToReceipt != 0 && reservation.Receipt > l.lateUpToReceipt
	stillLate := l.watch.depthGrew && beyondOneSlowJob
	idledAgain := l.lateAfterIdle && l.watch.lastGetMissed
	if idledAgain || stillLate {
		l.stuck = true
	}
}

// idledWhileLeasesExpired reports whether the client has waited for work while its leases expired, and again after its
// next reply.
func (l *deliveryList) idledWhileLeasesExpired() bool {
	idledAgain := l.lateAfterIdle && l.watch.waitedForWork
	hasOnlyEndedDeliveries := l.inProgress == 0 && len(l.items) > 0
	return idledAgain && hasOnlyEndedDeliveries && l.maySkipJobs()
}

// noteLagging warns about a client whose replies keep arriving after its leases have expired. It resets the evidence,
// so that another warning needs further expired leases.
func (s *unsafeAckReports) noteLagging(holder *Holder, list *deliveryList, now int64) {
	list.replyLag = replyLag{lagging: true}
	s.reportIfAny(holder, list.queue, signLapsed, now)
}

// PickToPark guesses which job a late ack without a receipt meant, after PickFor has found none. Say a worker gets A,
// lets its lease expire, gets B and acks. The ack is matched to A, which is over, but the worker may have meant B.
//
// It returns holder's newest reservation, B, or nil if no guess should be made. The caller passes it to ProposeSkipped,
// which sets the job aside as a dead letter (parks it), so that it does not run again.
func (ix *Index) PickToPark(holder *Holder, q *Queue) *Reservation {
	list := holder.listFor(q)
	if list == nil || len(list.items) == 0 {
		return nil
	}

	// Guess only for a client that keeps acking late, and whose jobs overlap although it is not known to prefetch.
	if !list.lateAckMayMeanNewest || list.style != overlaps {
		return nil
	}

	newest := list.items[len(list.items)-1]
	if !newest.isCurrent() || newest.skipped {
		return nil
	}

	// Leave half of the capacity for such dead letters to other clients. The share is a divisor, hence the doubling.
	if !ix.provisionalDead.hasRoom(2*provisionalShare, ix.reservationLimit.total) {
		return nil
	}

	return newest
}

// park lets a later ack remove letter, the dead letter that reservation's job is becoming (see PickToPark). reservation
// must be the last delivery in list.
//
// Acks without a receipt are matched to the deliveries in list by their order. So a placeholder without a body keeps
// the job's place there. An ack that is matched to it proves that the worker has finished the job.
func (ix *Index) park(list *deliveryList, reservation *Reservation, letter *provisionalDeadLetter) {
	if list.parked == nil {
		list.parked = make(map[*Reservation]*provisionalDeadLetter)
	}
	if ix.provisionalDead.parkedByReceipt == nil {
		ix.provisionalDead.parkedByReceipt = make(map[uint64]*Reservation)
	}

	holder := reservation.holder
	q := list.queue
	placeholder := &Reservation{
		Msg:     &Message{ID: letter.id, queue: q},
		Receipt: reservation.Receipt,
		holder:  holder,
		ended:   true,
	}

	list.parked[placeholder] = letter
	ix.provisionalDead.parkedByReceipt[reservation.Receipt] = placeholder
	list.gotNotFound = false // the current ack matched no running job, but now succeeds after all

	ix.removeFromHolder(reservation)
	list = holder.listFor(q) // emptying a list can move it
	list.items = append(list.items, placeholder)
	ix.provisionalDead.memoryUnits += placeholderMemoryUnits
}

// unpark stops waiting for an ack of reservation, a placeholder that park has left in list. It returns the job's dead
// letter, which the caller must remove or make permanent. It returns nil for any other reservation.
func (all *provisionalDeadLetters) unpark(list *deliveryList, reservation *Reservation) *provisionalDeadLetter {
	letter := list.parked[reservation]
	if letter == nil {
		return nil
	}

	all.memoryUnits -= placeholderMemoryUnits
	delete(list.parked, reservation)
	if len(list.parked) == 0 {
		list.parked = nil // a map never shrinks
	}

	delete(all.parkedByReceipt, reservation.Receipt)
	if len(all.parkedByReceipt) == 0 {
		all.parkedByReceipt = nil
	}
	return letter
}

// ackParked handles a late ack of an ended reservation. If its job was set aside as a dead letter (parked), it
// schedules the removal of that dead letter.
func (all *provisionalDeadLetters) ackParked(list *deliveryList, reservation *Reservation) {
	if letter := all.unpark(list, reservation); letter != nil {
		all.acked = append(all.acked, letter)
	}
}

// handleParkedReceipt handles a command, from any connection, whose receipt names a job that was set aside as a
// provisional dead letter (parked). The dead letter becomes permanent.
func (ix *Index) handleParkedReceipt(intent Intent, reservation *Reservation) {
	if intent == ToTouch {
		list := reservation.holder.listFor(reservation.Msg.queue)
		ix.provisionalDead.stopParking(list)
	} else {
		ix.removeFromHolder(reservation) // this was its reply, so the next plain ack means another job
	}
}

// stopParking gives up waiting for the acks that would remove the dead letters in list.parked, and makes those
// permanent. Call it when the client learns that one of its deliveries is over.
//
// Say the client has received A and B, and learns that A is over. It may or may not still ack A, so its next ack no
// longer proves which job it has finished.
func (all *provisionalDeadLetters) stopParking(list *deliveryList) {
	for reservation := range list.parked {
		all.finalizeParked(list, reservation)
		list.replyLag = replyLag{} // park no more jobs unless the client falls behind again
	}
}

// finalizeParked makes the dead letter that waits for a late ack of reservation permanent, if there is one.
func (all *provisionalDeadLetters) finalizeParked(list *deliveryList, reservation *Reservation) {
	letter := all.unpark(list, reservation)
	if letter == nil {
		return
	}

	all.memoryUnits--
	all.finalize(letter)
}

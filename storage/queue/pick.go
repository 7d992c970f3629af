package queue

import "slices"

// This file finds the delivery that a reply means. A reply names it by receipt or tag, or else is plain. Plain replies
// normally go through the guard in plain_ack.go. Without it, as with `-plain-acks delete`, they mean the session's
// oldest delivery, which the second half of this file finds.
//
// A delivery that ends without a reply, such as an expired lease, stays in its deliveryList as a placeholder, which
// absorbs the late reply.

// Intent is what a command will do with the reservation that it picks.
type Intent uint8

// The intents of PickFor.
const (
	ToAck Intent = iota
	ToRelease
	ToTouch
	ToClose // ToAck by a client that need not hold a message
)

// Limits of what a holder remembers about deliveries that have ended.
const (
	placeholdersKept = 64  // per queue, beyond which adjacent ones are merged
	staleListsKept   = 256 // queues that have nothing but placeholders
)

// PickFor returns the reservation of q that an ack, release or touch from holder's session refers to, or nil if there
// is no current one. The command names it by receipt or by tag. With neither, it means the session's oldest. Unless
// intent is ToTouch, the caller must end the reservation.
func (ix *Index) PickFor(intent Intent, holder *Holder, q *Queue, receipt uint64, tag []byte) *Reservation {
	holder.process().lastCommandAt = ix.leaseNow

	var reservation *Reservation
	switch {
	case receipt == 0 && tag == nil:
		reservation = ix.pickOldest(intent, holder.listFor(q))
	case intent == ToTouch:
		reservation = ix.Pick(holder, q, receipt, tag)
	default:
		reservation = ix.pickToEnd(holder, q, receipt, tag)
	}

	if intent == ToTouch {
		return reservation
	}

	// An ack that comes too late no longer shows which connection got its job.
	line := holder.lines[q]
	if reservation != nil {
		line = reservation.line
		ix.noteReply(reservation)
		ix.uncount(reservation)
	}
	if intent == ToAck {
		ix.noteAckByName(line)
	}
	return reservation
}

// pickToEnd returns the current reservation that an ack or release names by receipt or tag, or nil. It may belong to a
// session other than holder, the sender.
func (ix *Index) pickToEnd(holder *Holder, q *Queue, receipt uint64, tag []byte) *Reservation {
	reservation := ix.Pick(holder, q, receipt, tag)
	isOwn := reservation != nil && reservation.holder == holder
	if isOwn || receipt != 0 {
		return reservation
	}

	// Unlike a receipt, a tag is not unique. If holder is replying late to a delivery that has ended, reservation may
	// be an unrelated job for which another session uses the same tag.
	ended := holder.listFor(q).findEndedByTag(tag)
	if ended == nil {
		return reservation
	}

	ix.removeFromHolder(ended)
	if reservation != nil && reservation.Msg.ID != ended.Msg.ID {
		return nil
	}
	return reservation
}

// findEndedByTag returns the first delivery with this tag that is no longer in progress, or nil. Such deliveries stay
// in l in case the client replies late.
func (l *deliveryList) findEndedByTag(tag []byte) *Reservation {
	if l == nil || len(l.items) == l.inProgress {
		return nil // no delivery has ended
	}

	for _, reservation := range l.items {
		if !reservation.working && reservation.Tag == string(tag) {
			return reservation
		}
	}

	return nil
}

// replyOrder is what a deliveryList needs to match plain replies with its oldest deliveries.
//
// After "get A, A times out, get B", a client that replies to every job means A. One that omits late replies means B,
// and would stay one reply behind for good. If its jobs have never overlapped, it is therefore brought back in step.
type replyOrder struct {
	mayHaveSkippedTo uint64 // the client may have given up on the items before this receipt
	askedAhead       bool   // since the last delivery, it has asked for a message while it owed a reply
	overlaps         bool   // it has held two messages of the queue, or has used one after asking for another in vain
	ambiguous        bool   // a reply may have meant another delivery than the oldest
}

// pickOldest returns the reservation of list for a plain ack, release or touch. That is the oldest delivery that the
// session has not replied to, or else a redelivery of its message. The result is nil if neither is still reserved.
func (ix *Index) pickOldest(intent Intent, list *deliveryList) *Reservation {
	if list == nil || len(list.items) == 0 {
		return nil
	}
	list.overlaps = list.overlaps || list.askedAhead

	oldest := list.items[0]
	ifSkipped := list.firstNotSkipped()
	mayMeanLater := ifSkipped != nil && ifSkipped != oldest
	laterIsCurrent := mayMeanLater && ifSkipped.isCurrent()
	redelivered := laterIsCurrent && oldest.extraReplies == 0 && ifSkipped.Msg.ID == oldest.Msg.ID

	if intent == ToTouch {
		if oldest.isCurrent() && !ix.IsCanceledMember(oldest.Msg) {
			return oldest
		}
		if redelivered && !ix.IsCanceledMember(ifSkipped.Msg) {
			return ifSkipped
		}

		// The client now learns that it has lost the job. It may give up on it, or still reply.
		list.mayHaveSkippedTo = max(list.mayHaveSkippedTo, oldest.Receipt+1)
		list.ambiguous = true
		return nil
	}

	if ifSkipped == nil {
		list.mayHaveSkippedTo = 0 // a client that omits replies would not have sent this one
	} else if mayMeanLater {
		list.mayHaveSkippedTo = ifSkipped.Receipt + 1
		list.ambiguous = true
	}

	// A release may mean that the later job has failed, so redeliver that too, before an ack can delete it.
	if intent == ToRelease && laterIsCurrent && !redelivered {
		defer ix.abandon(ifSkipped, CauseAmbiguous)
	}

	if oldest.isCurrent() {
		return oldest
	}

	ix.removeFromHolder(oldest) // it absorbs the late reply
	if !redelivered {
		return nil
	}
	ifSkipped.extraReplies++ // a client that answers every delivery will reply to this message once more
	return ifSkipped
}

// firstNotSkipped returns the delivery that the next reply means if the client has given up on all receipts below
// l.mayHaveSkippedTo. It returns nil if no delivery is left then.
func (l *deliveryList) firstNotSkipped() *Reservation {
	if l.mayHaveSkippedTo <= l.items[0].Receipt {
		return l.items[0]
	}

	if i, _ := l.find(l.mayHaveSkippedTo); i < len(l.items) {
		return l.items[i]
	}
	return nil
}

// noteGet records that holder's session asks q for a message. A client that runs one job at a time is then done with
// all earlier ones, so after an ambiguous reply it starts afresh.
func (ix *Index) noteGet(holder *Holder, q *Queue, request uint64) {
	list := holder.listFor(q)
	if list == nil {
		return
	}

	ix.checkNeverAcks(holder, list, request)
	list.askedAhead = list.askedAhead || len(list.items) > 0
	if !list.ambiguous || list.overlaps {
		return
	}

	list.ambiguous = false
	for _, reservation := range slices.Clone(list.items) { // the loop removes them from list.items
		ix.takeBack(reservation, CauseAmbiguous)
	}
}

// takeBack ends a delivery for this cause, unless it has ended already, and expects no reply to it any more.
func (ix *Index) takeBack(reservation *Reservation, cause Cause) {
	if reservation.isCurrent() {
		ix.abandon(reservation, cause)
	}

	reservation.extraReplies = 0 // otherwise removeFromHolder takes only one of the deliveries that it stands for
	ix.removeFromHolder(reservation)
}

// add appends a new reservation to l, the deliveries that a client has not replied to.
func (l *deliveryList) add(reservation *Reservation) {
	if l.inProgress > 0 {
		l.overlaps = true
	} else {
		l.mayHaveSkippedTo = reservation.Receipt // all earlier deliveries have ended
	}

	// A merge leaves at most about two entries for each working one. Waiting for three spreads its cost over many
	// deliveries.
	if len(l.items) > 3*l.inProgress+placeholdersKept {
		l.mergeEnded()
	}

	l.items = append(l.items, reservation)
	l.askedAhead = false
}

// mergeEnded shortens l by merging adjacent deliveries that have ended and only wait for a late ack or release. The
// merged entry waits for all their replies.
func (l *deliveryList) mergeEnded() {
	kept := []*Reservation{l.items[0]}
	for _, reservation := range l.items[1:] {
		last := kept[len(kept)-1]
		if last.working || reservation.working {
			kept = append(kept, reservation)
			continue
		}

		last.extraReplies += 1 + reservation.extraReplies
		reservation.holder = nil
	}

	l.items = kept
}

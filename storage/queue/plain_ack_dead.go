package queue

import (
	"unsafe"

	"qserver/internal/attempts"
)

// An ack that lands on a skipped delivery (see plain_ack.go) makes its message a dead letter. The client may yet prove
// that it prefetches, and so had meant that message. Until then the dead letter is provisional: it is stored like any
// other, but raises no alert.
//
//   - The proof removes it, and counts it as acked.
//   - signIdle reveals it: it counts as an ordinary dead letter, but a proof before the next delivery still removes it.
//   - It becomes final with that delivery, with any other sign, or when its connection closes.
//
// Only the master's memory knows which dead letters are provisional, so a restart or failover makes them final too.

// skippedPrefix is how a replica recognizes such a dead letter. It must not change between releases.
const skippedPrefix = "skipped: the worker "

// skippedError is the error of such a dead letter. The first line names its error class.
const skippedError = skippedPrefix + "went on to another job without acking this one\n" +
	"A later ack without a receipt would have deleted it. The job probably failed, unless the worker prefetches. Ack by receipt to avoid this."

// SkippedTextBytes bounds the error texts in the record of ProposeSkipped.
const SkippedTextBytes = 2 * len(skippedError)

// MaxErrorGroups is how many error classes the dead letters of a queue have. Further errors share the error class 0.
const MaxErrorGroups = 256

// provisionalDeadLetter has what the record that removes a dead letter needs, so that the tree need not be read.
type provisionalDeadLetter struct {
	queue         *Queue
	batch         *Batch // of its message, or nil: see Index.awaitProof
	unproven      *attempts.Unproven
	id            uint64
	lsn           uint64 // of the record that makes it a dead letter
	group         uint64 // its error class
	burialApplied bool   // the record that makes it a dead letter is applied
	revealed      bool   // it is counted in Activity.Died instead of Activity.Provisional
	ackStaged     bool   // the record that removes it is staged
}

// provisionalCost includes a letter's entries in provisionalDeadLetters.byID and in one slice.
const provisionalCost = int64(unsafe.Sizeof(provisionalDeadLetter{})) + 64

// provisionalShare limits the provisional dead letters to this fraction of the limit on reservations. Further ones are
// final at once.
const provisionalShare = 4

// provisionalDeadLetters tracks the provisional dead letters. Each belongs to a deliveryList, or else is in acked.
type provisionalDeadLetters struct {
	byID        map[uint64]*provisionalDeadLetter // without those that an operator has redriven or deleted
	acked       []*provisionalDeadLetter          // their removal is to be staged
	memoryUnits int64                             // one per letter in a deliveryList or acked, plus parked placeholders

	parkedByReceipt map[uint64]*Reservation // the keys of every deliveryList.parked, by receipt

	stats    *statistics
	recorder *attempts.Recorder
}

// Skipped reports whether r's client may have given up on the job, so that an ack without a receipt or tag must not
// delete it.
func (r *Reservation) Skipped() bool {
	if !r.skipped {
		return false
	}

	// A client that has proved to prefetch answers every job, so it has not skipped this one.
	list := r.holder.listFor(r.Msg.queue)
	return list.style != prefetches
}

// MaySkip reports whether h's client may have given up on a job from q without replying to it.
func (h *Holder) MaySkip(q *Queue) bool {
	list := h.listFor(q)
	return list != nil && list.maySkipJobs()
}

// ProposeSkipped makes reservation's message a dead letter instead of deleting it, because the ack for it has no
// receipt and may have meant another job. For example, after "get A, get B, ack", the client may have finished A or
// skipped it.
//
// reservation must be Skipped, or a result of PickToPark. stage must queue the Op for the log and set its LSN.
func (ix *Index) ProposeSkipped(reservation *Reservation, stage func(*Op)) {
	if reservation.skipped {
		ix.burySkipped(reservation, stage)
	} else {
		ix.buryAfterLateAck(reservation, stage)
	}
}

// burySkipped keeps a job as a dead letter, because its client went on to another job and may not have finished this
// one. The dead letter is normally provisional: it is removed again if the client proves that it finished the job.
// stage queues a record for the log.
func (ix *Index) burySkipped(reservation *Reservation, stage func(*Op)) {
	msg := reservation.Msg
	q := msg.queue
	deliveries := reservation.holder.listFor(q)
	op := ix.proposeBuryUnfinished(reservation, skippedError)

	// The dead letter is final at once if this client has already been reported for unsafe acks, or if too many
	// provisional ones are being tracked.
	clientHasWarning := deliveries.ackWarning != nil
	memoryIsShort := !ix.provisionalDead.hasRoom(provisionalShare, ix.reservationLimit.total)
	if clientHasWarning || memoryIsShort {
		ix.stats.countDeath(q)
		stage(&op)
	} else {
		letter := ix.provisionalDead.add(msg, &op, stage)
		ix.awaitProof(op.Batch, letter)
		deliveries.skippedLetters = append(deliveries.skippedLetters, letter)
	}

	ix.removeFromHolder(reservation)
}

// buryAfterLateAck makes a provisional dead letter of a job that a late ack may have meant. It leaves a placeholder in
// the session's list of deliveries. An ack that reaches the placeholder removes the dead letter.
func (ix *Index) buryAfterLateAck(reservation *Reservation, stage func(*Op)) {
	list := reservation.holder.listFor(reservation.Msg.queue)
	op := ix.proposeBuryUnfinished(reservation, parkedError)
	letter := ix.provisionalDead.add(reservation.Msg, &op, stage)
	ix.awaitProof(op.Batch, letter)
	ix.park(list, reservation, letter)
}

// proposeBuryUnfinished marks reservation's message as leaving, and returns the Op that makes it a dead letter with
// this error.
func (ix *Index) proposeBuryUnfinished(reservation *Reservation, errorText string) Op {
	reservation.Msg.state = Leaving

	return ix.proposeBury(Dying{
		msg:          reservation.Msg,
		lastDelivery: reservation.reservedAtUnix,
		error:        []byte(errorText),
		worker:       reservation.Client().Name,
	})
}

// hasRoom reports whether the provisional dead letters use less than 1/share of limit, the server's limit on
// reservations.
func (all *provisionalDeadLetters) hasRoom(share, limit int64) bool {
	unlimited := limit <= 0
	return unlimited || all.memoryUnits < limit/share
}

// add stages op, which makes msg a dead letter, and tracks that as provisional: a later ack may still remove it.
func (all *provisionalDeadLetters) add(msg *Message, op *Op, stage func(*Op)) *provisionalDeadLetter {
	q := msg.queue
	deadLetters := q.totals.Dead + int64(q.consumers.stagedBurials) // including those on their way to the log
	if deadLetters > MaxErrorGroups {
		// Each dead letter has an error class, which the record that removes it must name. With this many dead letters,
		// the checkpoint may run out of classes and fall back to class 0. Choose 0 now, so that the class is known.
		op.More.Group = 0
		op.More.GroupText = nil
	}
	stage(op) // sets op.LSN

	letter := &provisionalDeadLetter{queue: q, id: msg.ID, lsn: op.LSN, group: op.More.Group}
	if all.byID == nil {
		all.byID = make(map[uint64]*provisionalDeadLetter)
	}
	all.byID[letter.id] = letter
	all.memoryUnits++

	return letter
}

// scheduleRemoval hands list's provisional dead letters to ProposeProvenAck for removal, because the client has proved
// that it finished those jobs.
func (all *provisionalDeadLetters) scheduleRemoval(list *deliveryList) {
	all.acked = append(all.acked, list.skippedLetters...)
	list.skippedLetters = nil
}

// countListAsOrdinary counts list's provisional dead letters as ordinary ones in the statistics. An ack may still
// remove them.
func (all *provisionalDeadLetters) countListAsOrdinary(list *deliveryList) {
	for _, letter := range list.skippedLetters {
		stillProvisional := all.byID[letter.id] == letter
		if stillProvisional {
			all.countAsOrdinary(letter)
		}
	}
}

// finalizeList makes the dead letters of list's skipped jobs permanent, so that no later ack removes them.
func (all *provisionalDeadLetters) finalizeList(list *deliveryList) {
	for _, letter := range list.skippedLetters {
		all.finalize(letter)
	}

	all.memoryUnits -= int64(len(list.skippedLetters))
	list.skippedLetters = nil
}

// finalize makes a provisional dead letter permanent, unless it is so already or is gone.
func (all *provisionalDeadLetters) finalize(letter *provisionalDeadLetter) {
	stillProvisional := all.byID[letter.id] == letter
	if stillProvisional {
		all.forget(letter.id)
	}
}

// HasProvenAcks reports whether ProposeProvenAck has work.
func (ix *Index) HasProvenAcks() bool { return len(ix.provisionalDead.acked) > 0 }

// ProposeProvenAck returns the Op that removes the dead letter of one job that was finished after all. For example,
// "get A, get B, ack" makes A a dead letter, in case the ack meant B. A second ack before the next get proves that
// both jobs are done.
//
// HasProvenAcks must be true. ok is false if the dead letter has become final, or an operator has already redriven or
// deleted it.
func (ix *Index) ProposeProvenAck() (op Op, ok bool) {
	// Take the first letter off the list, leaving no pointer that would keep memory alive.
	all := &ix.provisionalDead
	letter := all.acked[0]
	all.acked[0] = nil
	all.acked = all.acked[1:]
	if len(all.acked) == 0 {
		all.acked = nil
	}
	all.memoryUnits--

	// Do not remove it twice. leavingLSN means that a record that removes or moves it is on its way to the log.
	finalOrGone := all.byID[letter.id] != letter
	beingRemoved := letter.burialApplied && ix.memory.stale[letter.id] == leavingLSN
	if finalOrGone || beingRemoved {
		return Op{}, false
	}

	letter.ackStaged = true
	ix.recorder.Prove(letter.unproven, ix.now) // records the delivery's outcome, which was unknown until now

	op = ix.proposeDiscardDead(letter.queue, letter.id, letter.lsn, letter.group, Acked)
	if letter.batch != nil {
		op.Batch = letter.batch.ID
	}
	return op, true
}

// noteBuried updates the counters once message id has become a dead letter. It does nothing unless the dead letter is
// provisional, which means that a later ack may still remove it.
func (all *provisionalDeadLetters) noteBuried(id uint64, mem *memory) {
	letter := all.byID[id]
	if letter == nil {
		return
	}

	letter.burialApplied = true
	if !letter.revealed { // otherwise countAsOrdinary has already dealt with it
		letter.queue.consumers.Provisional++
		all.stats.Provisional++
	}

	// The ack may have come before the burial reached the log. It marked the message as being removed, which prevents a
	// second removal. applyBury has just overwritten that mark, so set it again.
	if letter.ackStaged {
		mem.markLeaving(id)
	}
}

// forget stops tracking the dead letter id as one that a later ack may remove, because it is gone or has become
// permanent. It ignores an ID that is not tracked.
func (all *provisionalDeadLetters) forget(id uint64) {
	letter := all.byID[id]
	if letter == nil {
		return
	}

	delete(all.byID, id)
	if len(all.byID) == 0 {
		all.byID = nil // a map never shrinks
	}

	all.recorder.Forget(letter.unproven)
	letter.unproven = nil
	all.countAsOrdinary(letter)
}

// countAsOrdinary counts a provisional dead letter as an ordinary one from now on, so that it can raise an alert. If an
// ack is removing it, it counts as neither. Only the first call for a letter has an effect.
func (all *provisionalDeadLetters) countAsOrdinary(letter *provisionalDeadLetter) {
	if letter.revealed {
		return
	}

	letter.revealed = true
	if letter.batch != nil {
		letter.batch.provisional--
	}
	if !letter.ackStaged {
		all.stats.countDeath(letter.queue)
	}

	if letter.burialApplied { // noteBuried has counted it as provisional
		letter.queue.consumers.Provisional--
		all.stats.Provisional--
	}
}

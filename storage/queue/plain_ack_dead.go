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

// provisionalLetter has what the record that removes a dead letter needs, so that the tree need not be read.
type provisionalLetter struct {
	queue    *Queue
	unproven *attempts.Unproven
	id       uint64
	lsn      uint64 // of the record that makes it a dead letter
	group    uint64 // its error class
	applied  bool   // the record that makes it a dead letter is applied
	revealed bool   // it is counted in Activity.Died instead of Activity.Provisional
	removing bool   // the record that removes it is staged
}

// provisionalCost includes a letter's entries in provisionalLetters.byID and in one slice.
const provisionalCost = int64(unsafe.Sizeof(provisionalLetter{})) + 64

// provisionalShare limits the provisional dead letters to this fraction of the limit on reservations. Further ones are
// final at once.
const provisionalShare = 4

// provisionalLetters tracks the provisional dead letters. Each belongs to a heldList, or else is in acked.
type provisionalLetters struct {
	byID  map[uint64]*provisionalLetter // without those that an operator has redriven or deleted
	acked []*provisionalLetter          // their removal is to be staged
	owned int64                         // in heldLists and acked

	parked map[uint64]*Reservation // the keys of every heldList.parked, by receipt

	stats    *statistics
	recorder *attempts.Recorder
}

// Skipped reports whether r's client may have given up on the job, so that an ack without a receipt or tag must not
// delete it.
func (r *Reservation) Skipped() bool {
	return r.skipped && r.holder.listFor(r.Msg.queue).style != prefetches
}

// MaySkip reports whether h may have a skipped delivery from q.
func (h *Holder) MaySkip(q *Queue) bool {
	l := h.listFor(q)
	return l != nil && l.maySkipJobs()
}

// ProposeSkipped handles an ack without a receipt that may or may not mean the delivery r. The job may be unfinished,
// so its message becomes a dead letter instead of being deleted. A provisional dead letter is removed again if the
// client later proves that it finished the job.
//
// r is a delivery that its client seems to have skipped, or a result of PickToPark. stage must queue the Op for the log
// and set its LSN.
func (ix *Index) ProposeSkipped(r *Reservation, stage func(*Op)) {
	m, q := r.Msg, r.Msg.queue
	l := r.holder.listFor(q)
	if !r.skipped {
		op := ix.proposeBuryUnfinished(r, parkedError)
		letter := ix.provisional.add(m, &op, stage)
		ix.park(l, r, letter) // leaves a placeholder in l, whose ack is that proof
		return
	}

	// The dead letter is provisional, unless the client has shown a sign of unsafe acks or memory is short.
	op := ix.proposeBuryUnfinished(r, skippedError)
	isFinal := l.sign != nil || !ix.provisional.hasRoom(provisionalShare, ix.limit.total)
	if isFinal {
		ix.stats.countDeath(q)
		stage(&op)
	} else {
		letter := ix.provisional.add(m, &op, stage)
		l.provisional = append(l.provisional, letter)
	}
	ix.removeFromHolder(r)
}

// proposeBuryUnfinished marks r's message as leaving, and returns the Op that makes it a dead letter with this error.
func (ix *Index) proposeBuryUnfinished(r *Reservation, text string) Op {
	r.Msg.state = Leaving
	return ix.proposeBury(Dying{m: r.Msg, lastDelivery: r.reservedAtUnix, error: []byte(text), worker: r.Client().Name})
}

// hasRoom reports whether the provisional dead letters take less than limit/share, where limit is that on reservations.
func (all *provisionalLetters) hasRoom(share, limit int64) bool {
	return limit <= 0 || all.owned < limit/share
}

// add stages op, which buries m, and tracks the dead letter.
func (all *provisionalLetters) add(m *Message, op *Op, stage func(*Op)) *provisionalLetter {
	q := m.queue
	if q.totals.Dead+int64(q.consumers.stagedBurials) > MaxErrorGroups { // the tree might choose group 0, and the removal must name the same group
		op.More.Group, op.More.GroupText = 0, nil
	}
	stage(op)
	p := &provisionalLetter{queue: q, id: m.ID, lsn: op.LSN, group: op.More.Group}
	if all.byID == nil {
		all.byID = make(map[uint64]*provisionalLetter)
	}
	all.byID[p.id] = p
	all.owned++
	return p
}

// ackList schedules the removal of l's provisional dead letters.
func (all *provisionalLetters) ackList(l *heldList) {
	all.acked = append(all.acked, l.provisional...)
	l.provisional = nil
}

// revealList makes l's provisional dead letters count like ordinary ones.
func (all *provisionalLetters) revealList(l *heldList) {
	for _, p := range l.provisional {
		if all.byID[p.id] == p {
			all.reveal(p)
		}
	}
}

// finalizeList makes ordinary dead letters of l's provisional ones.
func (all *provisionalLetters) finalizeList(l *heldList) {
	for _, p := range l.provisional {
		all.finalize(p)
	}
	all.owned -= int64(len(l.provisional))
	l.provisional = nil
}

// finalize makes p an ordinary dead letter, unless it is one already or is gone.
func (all *provisionalLetters) finalize(p *provisionalLetter) {
	if all.byID[p.id] == p {
		all.forget(p.id)
	}
}

// HasProvenAcks reports whether ProposeProvenAck has work.
func (ix *Index) HasProvenAcks() bool { return len(ix.provisional.acked) > 0 }

// ProposeProvenAck returns the Op that removes one provisional dead letter whose ack has proved correct. HasProvenAcks
// must be true. ok is false if the dead letter has become final, or an operator has already redriven or deleted it.
func (ix *Index) ProposeProvenAck() (op Op, ok bool) {
	all := &ix.provisional
	p := all.acked[0]
	all.acked[0] = nil
	all.acked = all.acked[1:]
	if len(all.acked) == 0 {
		all.acked = nil
	}
	all.owned--
	if all.byID[p.id] != p || (p.applied && ix.memory.stale[p.id] == leavingLSN) {
		return Op{}, false
	}
	p.removing = true
	ix.recorder.Prove(p.unproven, ix.now)
	return ix.proposeDiscardDead(p.queue, p.id, p.lsn, p.group, Acked), true
}

// apply is called when message id has become a dead letter.
func (all *provisionalLetters) apply(id uint64, mem *memory) {
	p := all.byID[id]
	if p == nil {
		return
	}
	p.applied = true
	if !p.revealed {
		p.queue.consumers.Provisional++
		all.stats.Provisional++
	}
	if p.removing { // applyBury has overwritten the mark that keeps operators from it
		mem.markLeaving(id)
	}
}

// forget is called when the dead letter id, provisional or not, is gone or final.
func (all *provisionalLetters) forget(id uint64) {
	p := all.byID[id]
	if p == nil {
		return
	}
	delete(all.byID, id)
	if len(all.byID) == 0 {
		all.byID = nil // a map never shrinks
	}
	all.recorder.Forget(p.unproven)
	p.unproven = nil
	all.reveal(p)
}

// reveal stops counting p as provisional. Unless it was acked, its death counts now.
func (all *provisionalLetters) reveal(p *provisionalLetter) {
	if p.revealed {
		return
	}
	p.revealed = true
	if !p.removing {
		all.stats.countDeath(p.queue)
	}
	if p.applied {
		p.queue.consumers.Provisional--
		all.stats.Provisional--
	}
}

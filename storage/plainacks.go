package storage

import (
	"errors"

	"qserver/storage/queue"
)

// PlainAcks says how the store treats an ack without a receipt or tag.
type PlainAcks int

// The values of Options.PlainAcks.
const (
	KeepSkipped     PlainAcks = iota // one that lands on a skipped delivery makes it a dead letter; see ReserveOptions.Request
	DeleteSkipped                    // it deletes the session's oldest delivery in any case
	RefusePlainAcks                  // it fails with ErrPlainAck
)

// ErrPlainAck is returned for an ack without a receipt or tag, with RefusePlainAcks.
var ErrPlainAck = errors.New("this server requires a receipt (id=) or tag (n=) in each ack: see -plain-acks")

// skippedRecords is the room that the dead letter of a skipped delivery needs in the log, in acks.
const skippedRecords = deathRecords + int64(queue.SkippedTextBytes)/ackBytes

// provenAcksAtOnce is how many provisional dead letters are removed under one lock. The timekeeper continues with the rest.
const provenAcksAtOnce = 1000

// pickForAckLocked returns the reservation that an ack is to remove. It returns neither that nor an error if it has kept a skipped message.
func (c *Session) pickForAckLocked(intent queue.Intent, name []byte, p Pick) (*queue.Reservation, error) {
	s, plain := c.s, p.Receipt == 0 && p.Tag == nil
	if plain && s.opts.PlainAcks == RefusePlainAcks && s.refusedLocked() == nil {
		if q := s.ix.Created(name); q != nil {
			s.ix.CountRefusedAck(&c.held, q)
		}
		return nil, ErrPlainAck
	}
	r, err := c.pickLocked(intent, name, p)
	if err != nil || !plain || s.opts.PlainAcks != KeepSkipped || !r.Skipped() {
		return r, err
	}
	if !s.admission.acksFitLocked(skippedRecords) {
		s.ix.End(r, queue.Report{Cause: queue.CauseAmbiguous}) // ready again, which needs no record
		return nil, nil
	}
	s.ix.CountWork(r)
	s.ix.ProposeSkipped(r, func(op *queue.Op) { c.stageLocked(op, nil) })
	c.readAfter = c.pending.applied // as after an ack, the session's next get finds the message's slot free
	return nil, nil
}

// stageProvenAcksLocked stages the removal of provisional dead letters, and reports whether there are any. w will wait for them.
func (c *committer) stageProvenAcksLocked(w *commitWaiter) (some bool) {
	for range provenAcksAtOnce {
		if !c.ix.HasProvenAcks() || !c.leadsLocked() || !c.admission.acksFitLocked(1) {
			break
		}
		if op, ok := c.ix.ProposeProvenAck(); ok {
			c.stageForLocked(w, &op, nil)
			some = true
		}
	}
	return some
}

package storage

import (
	"qserver/internal/apitypes"
	"qserver/internal/jobinfo"
	"qserver/storage/queue"
)

// maxClassRead is the largest body that is read from disk only to find its job class.
const maxClassRead = 1 << 20

// AckFailed removes the reserved message that p selects, and counts its job as failed, with its reason and job class.
// It is for failures that are handled elsewhere, such as in a framework's own store. The caller may reply once Commit
// has returned nil.
func (c *Session) AckFailed(name []byte, p Pick, reason []byte) error {
	const failed = true
	s := c.s
	r, skipped, err := c.lockAndPickForAck(failedAckLogSpace, queue.ToAck, name, p)
	if err != nil {
		return err
	}

	// An ack without a receipt applies to the session's oldest job, which may be the wrong one: a worker gets A, skips
	// it without a reply, then gets and acks B. If that seems to have happened, keep A as a dead letter.
	if skipped {
		keptReason := s.truncateErrorLocked(reason)
		s.ix.CountUnloggedFailure(r.Msg.Queue(), keptReason) // only in the statistics, since no ack is written
		c.burySkippedLocked(r, failed, keptReason)
		s.unlockIndex()
		return nil
	}
	reserved := s.copyReservedLocked(r)
	s.unlockIndex()

	// The job class is usually known from the delivery. Otherwise take it from the body, which may read the disk.
	attempt := r.Note()
	class := []byte(s.Classes().Of(attempt))
	if len(class) == 0 {
		class = c.classOf(&reserved)
	}

	return c.ackFailedWithClass(name, reserved.holder.Receipt, reason, class)
}

// ackFailedWithClass stages the removal of the message that is reserved under receipt, and counts its job as failed,
// with this reason and job class. It takes the index lock, which the caller has released in order to find the class.
func (c *Session) ackFailedWithClass(name []byte, receipt uint64, reason, class []byte) error {
	const failed = true
	s := c.s
	if err := c.lockIndexWithLogSpace(failedAckLogSpace); err != nil {
		return err
	}
	defer s.unlockIndex()

	// The reservation may have ended while the index was unlocked. The caller has already registered the worker's
	// reply, so only look it up.
	r, err := c.findReservationLocked(lookUpOnly, name, Pick{Receipt: receipt})
	if err != nil {
		return err
	}

	// If the log is short of space, the ack goes ahead without the class. Space is measured in multiples of ackBytes.
	logSpace := failedAckLogSpace + int64(len(class))/ackBytes + int64(len(reason))/ackBytes
	if !s.admission.acksFitLocked(logSpace) {
		class = nil
	}

	// Add the failure to the statistics and the job log, and remove the message.
	loggedReason := s.truncateErrorLocked(reason)
	s.ix.CountWork(r)
	s.ix.Record(r, apitypes.OutcomeHandled, failed, loggedReason)
	op := s.ix.ProposeAckFailed(r, loggedReason, class)
	c.stageAckLocked(r, op)

	// Jobs whose acks were ambiguous are kept as dead letters. Remove those for which the doubt is now resolved.
	s.stageProvenAcksLocked(&c.pending)
	return nil
}

// failedAckLogSpace is the log space for a handled failure with a short reason, in units of ackBytes.
const failedAckLogSpace = 3

// classOf returns the job class in the payload of a reserved message, or nil. It may read the body from disk, so the
// index must not be locked.
func (c *Session) classOf(h *reservedMessage) []byte {
	if h.row.Body == nil {
		if h.row.Size > maxClassRead {
			return nil
		}
		c.notifyWillBlock()
		h.loadBody(c.s.loader, maxClassRead)
	}
	return jobinfo.AppendClass(nil, h.row.Body)
}

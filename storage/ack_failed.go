package storage

import (
	"qserver/internal/apitypes"
	"qserver/internal/jobinfo"
	"qserver/storage/queue"
)

// maxClassRead is the largest body that is read from disk only to find its job class.
const maxClassRead = 1 << 20

// AckFailed removes the picked message, whose job has failed, and counts the failure with its reason and job class. It
// is for failures that are handled elsewhere, such as in a framework's own store. The caller may reply once Commit has
// returned nil.
func (c *Session) AckFailed(name []byte, p Pick, reason []byte) error {
	const failed = true
	s := c.s
	r, skipped, err := c.lockAndPickForAck(failedAckLogSpace, queue.ToAck, name, p)
	if err != nil {
		return err
	}

	// The worker seems to have skipped this job, so the ack may be meant for another. Keep it as a dead letter.
	if skipped {
		keptReason := s.truncateErrorLocked(reason)
		s.ix.CountUnloggedFailure(r.Msg.Queue(), keptReason)
		c.burySkippedLocked(r, failed, keptReason)
		s.unlockIndex()
		return nil
	}
	reserved := s.copyReservedLocked(r)
	s.unlockIndex()

	// If the delivery has no class yet, take it from the body. That may read the disk, so the index is unlocked.
	class := []byte(s.Classes().Of(r.Note()))
	if len(class) == 0 {
		class = c.classOf(&reserved)
	}

	return c.ackFailedWithClass(name, reserved.holder.Receipt, reason, class)
}

// ackFailedWithClass locks the index again, and completes AckFailed for the reservation with this receipt.
func (c *Session) ackFailedWithClass(name []byte, receipt uint64, reason, class []byte) error {
	const failed = true
	s := c.s
	if err := c.lockIndexWithLogSpace(failedAckLogSpace); err != nil {
		return err
	}
	defer s.unlockIndex()

	// The reservation may have ended meanwhile, so pick it again. ToAck would count as a second reply.
	r, err := c.findReservationLocked(queue.ToTouch, name, Pick{Receipt: receipt})
	if err != nil {
		return err
	}

	// If the log is short of space, the ack goes ahead without the class.
	sizeInAcks := failedAckLogSpace + int64(len(class))/ackBytes + int64(len(reason))/ackBytes
	if !s.admission.acksFitLocked(sizeInAcks) {
		class = nil
	}

	// Record the failure and remove the message, along with any dead letters that have since proven to be acked.
	loggedReason := s.truncateErrorLocked(reason)
	s.ix.CountWork(r)
	s.ix.Record(r, apitypes.OutcomeHandled, failed, loggedReason)
	op := s.ix.ProposeAckFailed(r, loggedReason, class)
	c.stageAckLocked(r, op)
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

package storage

import (
	"qserver/internal/jobinfo"
	"qserver/storage/queue"
)

// maxClassRead is the largest body that is read from disk only to find its job class.
const maxClassRead = 1 << 20

// AckFailed is Ack for a job that has failed and whose failure is handled elsewhere, such as in a framework's own store. The message
// is removed, and the failure is counted with its reason and its job class.
func (c *Session) AckFailed(name []byte, p Pick, reason []byte) error {
	s := c.s
	r, skipped, err := c.lockAndPickForAck(failedRecords, queue.ToAck, name, p)
	if err != nil {
		return err
	}
	if skipped {
		s.ix.CountUnloggedFailure(r.Msg.Queue(), s.keptErrorLocked(reason))
		c.keepSkippedLocked(r)
		s.unlockIndex()
		return nil
	}
	h := s.heldLocked(r)
	s.unlockIndex()

	class := c.classOf(&h)

	if err := c.lockForAcks(failedRecords); err != nil {
		return err
	}
	defer s.unlockIndex()
	if r, err = c.pickLocked(queue.ToTouch, name, Pick{Receipt: h.holder.Receipt}); err != nil { // ToAck would count as a second reply
		return err
	}
	if !s.admission.acksFitLocked(failedRecords + int64(len(class))/ackBytes + int64(len(reason))/ackBytes) {
		class = nil
	}
	s.ix.CountWork(r)
	c.stageAckLocked(r, s.ix.ProposeAckFailed(r, s.keptErrorLocked(reason), class))
	s.stageProvenAcksLocked(&c.pending)
	return nil
}

// failedRecords is the room that a handled failure with a short reason needs in the log, in acks.
const failedRecords = 3

// classOf returns the job class in the payload of a reserved message, or nil.
func (c *Session) classOf(h *held) []byte {
	if h.row.Body == nil {
		if h.row.Size > maxClassRead {
			return nil
		}
		c.willWait()
		h.load(c.s.loader, maxClassRead)
	}
	if job := jobinfo.Describe(h.row.Body); job != nil {
		return []byte(job.Class)
	}
	return nil
}

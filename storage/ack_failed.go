package storage

import (
	"qserver/internal/apitypes"
	"qserver/jobs/attempts"
	"qserver/jobs/jobinfo"
	"qserver/storage/queue"
)

// maxClassRead is the largest body that is read from disk only to find its job class.
const maxClassRead = 1 << 20

// AckFailed removes the reserved message that pick selects, and counts its job as failed, with its reason and job
// class. It is for failures that are handled elsewhere, such as in a framework's own store. The caller may reply once
// Commit has returned nil.
func (sess *Session) AckFailed(name []byte, pick Pick, reason []byte) error {
	job, guarded, err := sess.prepareFailedAck(name, pick, reason)
	if err != nil || guarded {
		return err
	}

	return sess.ackFailedWithClass(name, job.receipt, reason, sess.classOfFailed(&job))
}

// failedJob holds what a handled failure needs from a reservation while the index is unlocked.
type failedJob struct {
	receipt     uint64
	jobLogEntry *attempts.Note // what the job log has recorded about this delivery
	message     reservedMessage
}

func (s *Store) failedJobLocked(reservation *queue.Reservation) failedJob {
	return failedJob{
		receipt:     reservation.Receipt,
		jobLogEntry: reservation.Note(),
		message:     s.copyReservedLocked(reservation),
	}
}

// prepareFailedAck waits until the log has space for an ack, and returns the data of the reserved job that pick
// selects. If a guard keeps that job for now, it only counts the failure. It locks and unlocks the index.
func (sess *Session) prepareFailedAck(name []byte, pick Pick, reason []byte) (job failedJob, guarded bool, err error) {
	s := sess.store
	target, err := sess.lockAndFindAckTarget(minFailedAckLogSpace, queue.ToAck, name, pick)
	if err != nil {
		return failedJob{}, false, err // the index is locked only on success
	}
	defer s.unlockIndex()

	if target.mustEnd {
		job = s.failedJobLocked(target.Reservation)
	} else if target.Reservation != nil {
		keptReason := shortened(reason, s.errorLimitLocked(reason))
		s.ix.CountUnloggedFailure(target.Msg.Queue(), keptReason)
		s.ix.Record(target.Reservation, apitypes.OutcomeHandled, true /* failed */, keptReason)
	}

	sess.ackFinishedLocked()
	return job, !target.mustEnd, nil
}

// ackFailedWithClass removes the message that is reserved under receipt, and counts its job as failed, with this reason
// and job class. The session's next Commit writes the removal to the log. It takes the index lock.
func (sess *Session) ackFailedWithClass(name []byte, receipt uint64, reason, class []byte) error {
	const failed = true
	s := sess.store
	if err := sess.lockIndexWithLogSpace(minFailedAckLogSpace); err != nil {
		return err
	}
	defer s.unlockIndex()

	// Look the reservation up again, because it may have ended while the caller had the index unlocked.
	reservation, err := sess.findReservationLocked(lookUpOnly, name, Pick{Receipt: receipt})
	if err != nil {
		return err
	}

	// If the log is short of space, the ack goes ahead without the class.
	if !s.admission.logFitsRecordsLocked(logSpaceForFailedAck(reason, class)) {
		class = nil
	}

	// Add the run time to the statistics. The job log shows a failure that was handled outside the server.
	loggedReason := shortened(reason, s.errorLimitLocked(reason))
	s.ix.CountWork(reservation)
	s.ix.Record(reservation, apitypes.OutcomeHandled, failed, loggedReason)

	// Remove the message.
	op := s.ix.ProposeAckFailed(reservation, loggedReason, class)
	sess.stageAckLocked(reservation, op)
	return nil
}

// minFailedAckLogSpace is the log space for a handled failure with a short reason, in units of bodylessRecordBytes.
const minFailedAckLogSpace = 3

// logSpaceForFailedAck returns the log space for a handled failure with this reason and class, in units of
// bodylessRecordBytes.
func logSpaceForFailedAck(reason, class []byte) int64 {
	classSpace := int64(len(class)) / bodylessRecordBytes
	reasonSpace := int64(len(reason)) / bodylessRecordBytes
	return minFailedAckLogSpace + classSpace + reasonSpace
}

// classOfFailed returns the class of job, or nil. That is usually known since the delivery. If not, it may read the body
// from disk, so the index must not be locked.
func (sess *Session) classOfFailed(job *failedJob) []byte {
	if class := sess.store.Classes().Of(job.jobLogEntry); class != "" {
		return []byte(class)
	}

	reserved := &job.message
	if reserved.row.Body == nil {
		if reserved.row.Size > maxClassRead {
			return nil
		}

		sess.notifyWillBlock()
		_, _ = reserved.loadBody(sess.store.loader, maxClassRead) // an unreadable job has no class
	}

	return jobinfo.AppendClass(nil, reserved.row.Body)
}

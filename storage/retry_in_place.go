package storage

import (
	"errors"
	"time"

	"qserver/internal/bulk"
	"qserver/storage/queue"
)

// RetryInPlace ends the delivery with this receipt, and turns its message into the job's next run. It is for frameworks
// that retry a job themselves, and replaces the enqueue of a copy and the ack of the original. A nonempty reason counts
// the run as a handled failure. The caller may reply once Commit has returned nil.
//
// Of req, it uses Body, Flags, Delay, Expire, Priority and Unset. The queue's defaults apply as in Enqueue, except that
// an unset priority stays as it is. It adds no message, so neither a full queue nor a pause refuses it. Repeating a
// recent retry succeeds, and changes nothing.
//
// After an error, the reservation is unchanged. Errors: ErrReceiptOver, ErrNotFound, ErrTooLarge, ErrBadOption,
// and those of Store.Writable.
func (sess *Session) RetryInPlace(name []byte, receipt uint64, req PutRequest, reason []byte) error {
	err := sess.stageRetry(name, receipt, &req, reason)
	if !errors.Is(err, ErrNotFound) { // which includes ErrReceiptOver
		return err
	}

	s := sess.store
	s.lockIndex()
	defer s.unlockIndex()

	if !s.ix.WasRetried(receipt) {
		return err
	}
	sess.awaitOnCommitLocked(s.stagedLSN) // the first request may not be durable yet
	return nil
}

// stageRetry does the work of RetryInPlace for a current reservation.
func (sess *Session) stageRetry(name []byte, receipt uint64, req *PutRequest, reason []byte) error {
	s := sess.store
	if err := s.checkSize(int64(len(req.Body))); err != nil {
		return err
	}

	job, bodyRecords, err := sess.prepareRetry(name, receipt)
	if err != nil {
		return err
	}

	next := queue.NextRun{Body: req.Body, BodySum: bulk.UpdateCRC(0, castagnoli, req.Body), Flags: req.Flags}
	if next.Body == nil { // to the index, nil means that the body is only on disk
		next.Body = []byte{}
	}
	if len(reason) > 0 {
		next.Error = shortened(reason, queue.MaxError)
		next.Class = sess.classOfFailed(&job)
	}

	logBytes := bodyRecords*len(next.Body) + len(next.Error) + len(next.Class) + retryHeadBytes
	now, err := sess.lockIndexForBody(logBytes)
	if err != nil {
		return err
	}
	defer s.unlockIndex()

	if err := s.scheduleRetryLocked(name, req, &job, now, &next); err != nil {
		return err
	}

	// Look the reservation up again, because it may have ended while the index was unlocked. That counts as the worker's
	// reply, so it comes after every reason to refuse.
	reservation, err := sess.findReservationLocked(queue.ToRelease, name, Pick{Receipt: receipt})
	if err != nil {
		return err
	}

	for _, op := range s.ix.ProposeRetryInPlace(reservation, &next) {
		sess.stageLocked(&op, op.Body)
	}

	sess.readAfterLSN = s.stagedLSN       // the session's next get must see the retry
	sess.awaitOnCommitLocked(s.stagedLSN) // its delay is as durable as that of a copy
	s.timekeeper.wakeAtLocked(next.Due)
	if next.Expire != 0 {
		s.timekeeper.wakeAtLocked(next.Expire)
	}
	sess.ackFinishedLocked()
	return nil
}

// retryHeadBytes is the log space for the heads of a retry's records, without its error and class. It allows for the
// longest trace, group and job key.
const retryHeadBytes = 4*bodylessRecordBytes + queue.MaxTrace + queue.MaxGroupName + queue.MaxKey

// prepareRetry returns the data of the job that is reserved under receipt, and how many records of its retry may carry
// the new body. It locks and unlocks the index.
func (sess *Session) prepareRetry(name []byte, receipt uint64) (job failedJob, bodyRecords int, err error) {
	s := sess.store
	s.lockIndex()
	defer s.unlockIndex()

	reservation, err := sess.findReservationLocked(lookUpOnly, name, Pick{Receipt: receipt})
	if err != nil {
		return failedJob{}, 0, err
	}

	bodyRecords = 1
	if reservation.Msg.HasHistory() {
		bodyRecords = 2
	}
	return s.failedJobLocked(reservation), bodyRecords, nil
}

// scheduleRetryLocked sets the priority, due time and expiry of next from req and the queue's settings. It refuses what
// Enqueue would refuse in a copy of job.
func (s *Store) scheduleRetryLocked(name []byte, req *PutRequest, job *failedJob, now int64, next *queue.NextRun) error {
	if req.Unset&UnsetPriority != 0 {
		req.Priority = job.message.row.Pri
		req.Unset &^= UnsetPriority
	}
	if fields := job.message.row.More; fields != nil {
		req.Group = fields.GroupName // which limits the priority
	}

	s.applyDefaultsLocked(name, req, now)
	if err := checkGroup(req); err != nil {
		return err
	}
	if err := req.checkDelay(now); err != nil {
		return err
	}

	next.Priority = req.Priority
	next.Due = now + (req.Delay + time.Millisecond - 1).Milliseconds()
	if !req.Expire.IsZero() {
		next.Expire = max(now+1, s.expiryLocked(req.Expire))
	}
	return nil
}

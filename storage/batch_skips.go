package storage

import (
	"fmt"
	"time"

	"qserver/storage/queue"
)

// An enqueue is skipped if it repeats a dedup ID, or adds a job key that is taken. Its producer takes that for success.
// Unless the earlier job is a member of the same batch, the batch cannot learn how it ends, and must not succeed. A
// placeholder therefore joins in its stead, and is removed at once.

// skippedJob describes a skipped enqueue that has named an unfinished batch. The zero value stands for any other.
type skippedJob struct {
	batchID   uint64
	duplicate bool // otherwise a job outside the batch has its key
}

// skippedJobLocked describes req, which was not admitted. duplicate and existing come from lockAndFindConflicts.
func (s *Store) skippedJobLocked(req *PutRequest, duplicate bool, existing queue.Keyed) skippedJob {
	b := s.ix.Batch(req.Join)
	if b == nil {
		return skippedJob{}
	}

	keyHeldOutside := existing.Message != nil && !b.Has(existing.Message)
	if !duplicate && !keyHeldOutside {
		return skippedJob{}
	}
	return skippedJob{batchID: b.ID, duplicate: duplicate}
}

// countSkipped counts req, an enqueue to the named queue, as removed from its batch. It does nothing if req resends a
// member, or was counted within the queue's dedup window. It may block like an enqueue.
func (sess *Session) countSkipped(name []byte, req *PutRequest, skipped skippedJob) error {
	s := sess.store
	identity := queue.HashDedup("key", []byte(req.Key))
	if skipped.duplicate {
		if resent, err := sess.hasJoined(name, req.Dedup, skipped.batchID); resent || err != nil {
			return err
		}
		identity = queue.HashDedup("dedup", req.Dedup)
	}

	// The placeholder has a dedup ID of its own. With req's, it would make later enqueues of the job duplicates.
	placeholder := PutRequest{
		Body:  []byte{},
		Dedup: fmt.Appendf(nil, "skipped %d %x", skipped.batchID, identity),
		Join:  req.Join,
		Retry: req.Retry,
	}
	now, counted, err := sess.lockAndCheckDuplicate(name, &placeholder)
	if err != nil {
		return err
	}
	defer s.unlockIndex()

	sess.confirmReadOnCommitLocked()
	if counted {
		return nil
	}
	return sess.stagePlaceholderLocked(name, &placeholder, skipped.batchID, now)
}

// hasJoined reports whether a member with this dedup ID has joined the batch from the named queue. It may read the disk.
func (sess *Session) hasJoined(name, dedup []byte, batchID uint64) (bool, error) {
	hash := queue.HashDedup(string(name), dedup).InBatch(batchID)
	_, found, err := sess.lockAndLookUpHash(hash, sess.store.lockIndexIgnoringSpace)
	if err == nil {
		sess.store.unlockIndex()
	}
	return found, err
}

// stagePlaceholderLocked stages the enqueue and the removal of placeholder. The queue's limits do not apply.
func (sess *Session) stagePlaceholderLocked(name []byte, placeholder *PutRequest, batchID uint64, now int64) error {
	s := sess.store
	b, err := sess.batchToJoinLocked(name, placeholder)
	if err != nil {
		return err
	}
	if b.ID != batchID { // the batch has finished, and another has taken its name
		return ErrNoBatch
	}

	q, err := sess.ensureQueueLocked(name)
	if err != nil {
		return err
	}

	// If a crash or a failover loses the second record, the message expires without having been ready.
	const never = 100 * 365 * 24 * time.Hour
	msg := &queue.Message{Body: placeholder.Body, Enqueued: now, Expire: now, Due: now + never.Milliseconds()}
	s.ix.Join(msg, b)

	_, dedupWindow := s.applyDefaultsLocked(name, placeholder, now)
	sess.stageEnqueueLocked(q, placeholder, msg, now+dedupWindow.Milliseconds())
	sess.cancelLocked(queue.Keyed{Message: msg})
	return nil
}

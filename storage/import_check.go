package storage

import (
	"context"
	"errors"
	"hash/crc32"

	"qserver/internal/apitypes"
	"qserver/internal/bulk"
	"qserver/storage/queue"
	"qserver/storage/tree"
)

// CheckImport reports which of the messages from a backup the named queue lacks. It changes nothing, and may wait for
// the disk. Call Commit before replying to the client. Errors: ErrBadOption, ErrOldFormat, ErrReadOnly, ErrDiskFull,
// ErrClosed, ErrFailed.
func (sess *Session) CheckImport(
	ctx context.Context, name []byte, candidates []apitypes.ImportCandidate,
) ([]apitypes.ImportResult, error) {
	// After a checkpoint, the tree has a row for every message, even a reserved one.
	queueNum, err := sess.store.checkpointForSearch(name, queue.LaneDelayed)
	if err != nil && !errors.Is(err, ErrNotFound) {
		return nil, err
	}
	defer sess.store.checkpointer.file.DropPages()

	results := make([]apitypes.ImportResult, len(candidates))
	for i := range candidates {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		if results[i], err = sess.checkCandidate(name, queueNum, &candidates[i]); err != nil {
			return nil, err
		}
	}
	return results, nil
}

// checkCandidate returns the result for one message. queueNum is 0 if the queue does not exist.
func (sess *Session) checkCandidate(
	name []byte, queueNum uint32, candidate *apitypes.ImportCandidate,
) (apitypes.ImportResult, error) {
	s := sess.store
	lock := func() (int64, error) {
		now := s.lockIndex()
		return now, s.unlockOnError(s.checkAcceptsChangesLocked())
	}
	now, repeated, err := sess.lockAndLookUpDedup(name, &PutRequest{Dedup: []byte(candidate.Dedup)}, lock)
	if err != nil {
		return "", err
	}
	expired := candidate.ExpiresMS != 0 && candidate.ExpiresMS <= now && !s.ix.ExpirySuspended()
	sess.confirmReadOnCommitLocked()
	s.unlockIndex()

	if repeated {
		return apitypes.ImportRepeated, nil
	}
	if result, err := s.findOriginal(queueNum, candidate); err != nil || result != apitypes.ImportMissing {
		return result, err
	}
	if expired {
		return apitypes.ImportExpired, nil
	}

	if candidate.Key != "" {
		if _, err := sess.KeyInfo(name, candidate.Key); !errors.Is(err, ErrNotFound) {
			return apitypes.ImportReplaced, err
		}
	}
	return apitypes.ImportMissing, nil
}

// findOriginal looks in the tree for the message of which candidate is a copy. A corrupt one counts as missing, because
// it cannot be delivered.
func (s *Store) findOriginal(queueNum uint32, candidate *apitypes.ImportCandidate) (apitypes.ImportResult, error) {
	result := apitypes.ImportMissing
	order := queue.OrderOf(queue.HashGroup(candidate.Group), candidate.Priority)

	err := s.checkpointer.file.Lookup(queueNum, order, candidate.ID, func(row *queue.Row) {
		switch {
		case row.Enqueued != candidate.EnqueuedMS:
		case bulk.UpdateCRC(0, crc32.IEEETable, row.Body) == candidate.Checksum:
			result = apitypes.ImportPresent
		default:
			result = apitypes.ImportReplaced
		}
	})
	if _, corrupt := errors.AsType[*tree.CorruptError](err); corrupt {
		s.damage.Note(err)
	} else if err != nil {
		return "", s.noteFailedRead(err)
	}
	return result, nil
}

package storage

import (
	"context"
	"errors"
	"hash/crc32"

	"qserver/internal/apitypes"
	"qserver/internal/bulk"
	"qserver/storage/checkpoint"
	"qserver/storage/queue"
)

// CheckImport reports which of the messages from a backup the named queue lacks. It changes nothing, and may wait for
// the disk. Call Commit before replying to the client. Errors: ErrBadOption, ErrReadOnly, ErrDiskFull,
// ErrCorrupt, ErrClosed, ErrFailed.
func (sess *Session) CheckImport(
	ctx context.Context, name []byte, candidates []apitypes.ImportCandidate,
) ([]apitypes.ImportResult, error) {
	results, err := sess.store.findOriginals(ctx, name, candidates)
	if err != nil {
		return nil, err
	}

	for i := range candidates {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		if results[i] != apitypes.ImportMissing {
			continue
		}
		if results[i], err = sess.predictImport(name, &candidates[i]); err != nil {
			return nil, err
		}
	}

	// A slave, or a leader that has been replaced, may know nothing of a purge.
	sess.store.lockIndex()
	defer sess.store.unlockIndex()
	sess.confirmReadOnCommitLocked()
	return results, sess.store.checkAcceptsChangesLocked()
}

// FindInherited returns apitypes.ImportChecked.Inherited for the results of CheckImport.
func (sess *Session) FindInherited(
	name []byte, candidates []apitypes.ImportCandidate, results []apitypes.ImportResult,
) (ids []uint64, err error) {
	for i, candidate := range candidates {
		if results[i] != apitypes.ImportReplaced || candidate.Key == "" {
			continue
		}

		holder, _, err := sess.lockAndFindNewestWithKey(name, candidate.Key)
		if err != nil {
			return nil, err
		}

		if holder.Message != nil && sess.store.ix.IsInherited(holder.ID) {
			if ids == nil {
				ids = make([]uint64, len(candidates))
			}
			ids[i] = holder.ID
		}
		sess.store.unlockIndex()
	}
	return ids, nil
}

// findOriginals looks for the messages of which candidates are copies. A corrupt one counts as missing, because it
// cannot be delivered.
func (s *Store) findOriginals(
	ctx context.Context, name []byte, candidates []apitypes.ImportCandidate,
) ([]apitypes.ImportResult, error) {
	results := make([]apitypes.ImportResult, len(candidates))
	wanted := make([]checkpoint.SortKey, len(candidates))
	for i, candidate := range candidates {
		results[i] = apitypes.ImportMissing
		order := queue.OrderOf(queue.HashGroup(candidate.Group), candidate.Priority)
		wanted[i] = checkpoint.SortKey{Order: order, ID: candidate.ID}
	}

	// After this checkpoint, the tree has a row for every message, even a reserved one.
	queueNum, err := s.checkpointForSearch(name, queue.LaneDelayed)
	if errors.Is(err, ErrNotFound) {
		return results, nil
	}
	if err != nil {
		return nil, err
	}

	err = s.checkpointer.file.Lookup(queueNum, wanted, func(i int, row *queue.Row) error {
		switch {
		case row.Enqueued != candidates[i].EnqueuedMS: // another message with the same ID
		case bulk.UpdateCRC(0, crc32.IEEETable, row.Body) == candidates[i].Checksum:
			results[i] = apitypes.ImportPresent
		default:
			results[i] = apitypes.ImportReplaced
		}
		return ctx.Err()
	})
	if err != nil && !errors.Is(err, ctx.Err()) {
		return nil, s.noteFailedRead(err)
	}
	return results, err
}

// predictImport returns why an enqueue of candidate would store nothing, or else ImportMissing.
func (sess *Session) predictImport(name []byte, candidate *apitypes.ImportCandidate) (apitypes.ImportResult, error) {
	s := sess.store
	lock := func() (int64, error) {
		now := s.lockIndex()
		return now, s.unlockOnError(s.checkOpenLocked())
	}
	now, repeated, err := sess.lockAndLookUpDedup(name, &PutRequest{Dedup: []byte(candidate.Dedup)}, lock)
	if err != nil {
		return "", err
	}
	expired := candidate.ExpiresMS != 0 && candidate.ExpiresMS <= now && !s.ix.ExpirySuspended()
	s.unlockIndex()

	if repeated && candidate.Dead {
		left, err := s.findUnburied(name, []byte(candidate.Dedup), candidate.Checksum)
		if err != nil || len(left.rows) > 0 {
			return apitypes.ImportMissing, err
		}
	}

	switch {
	case repeated:
		return apitypes.ImportRepeated, nil
	case expired:
		return apitypes.ImportExpired, nil
	case candidate.Key == "":
		return apitypes.ImportMissing, nil
	}

	if _, err := sess.KeyInfo(name, candidate.Key); !errors.Is(err, ErrNotFound) {
		return apitypes.ImportReplaced, err
	}
	return apitypes.ImportMissing, nil
}

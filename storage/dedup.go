package storage

import (
	"context"
	"errors"
	"fmt"

	"qserver/storage/queue"
	"qserver/storage/tree"
)

// lockAndCheckDuplicate waits for capacity for req's body, locks the index, and reports whether req repeats a dedup ID.
// That result is valid while the index stays locked. After an error, the index is not locked.
//
// A duplicate succeeds even if disk or memory is full. A refusal would tell a client that resends a stored job that the
// job is not stored.
func (sess *Session) lockAndCheckDuplicate(name []byte, req *PutRequest) (now int64, duplicate bool, err error) {
	lockWithSpace := func() (int64, error) { return sess.lockIndexForBody(len(req.Body)) }
	now, duplicate, err = sess.lockAndLookUpDedup(name, req, lockWithSpace)
	outOfSpace := errors.Is(err, ErrDiskFull) || errors.Is(err, ErrNoMemory)
	if len(req.Dedup) == 0 || !outOfSpace {
		return now, duplicate, err
	}

	// The index is unlocked now. Look the ID up without asking for space, and refuse req only if it is new.
	s := sess.store
	noSpace := err
	now, duplicate, err = sess.lockAndLookUpDedup(name, req, s.lockIndexIgnoringSpace)
	if err != nil {
		return now, duplicate, err
	}
	if !duplicate {
		s.unlockIndex()
		return now, false, noSpace
	}
	return now, true, nil
}

// lockIndexIgnoringSpace locks the index of a store that accepts changes, even if disk or memory is full. It returns the
// time in Unix ms. After an error, the index is not locked.
func (s *Store) lockIndexIgnoringSpace() (now int64, err error) {
	now = s.lockIndex()
	return now, s.unlockOnError(s.checkAcceptsChangesLocked())
}

// lockAndLookUpDedup locks the index, and reports whether req repeats a dedup ID that has not expired. On return, the
// index is locked if and only if err is nil.
//
// lock must either lock the index and return the current time in Unix ms, or fail and leave it unlocked.
func (sess *Session) lockAndLookUpDedup(
	name []byte, req *PutRequest, lock func() (now int64, err error),
) (now int64, duplicate bool, err error) {
	if len(req.Dedup) == 0 {
		now, err = lock()
		return now, false, err
	}
	return sess.lockAndLookUpHash(queue.HashDedup(string(name), req.Dedup), lock)
}

// lockAndLookUpHash is lockAndLookUpDedup for the hash of a dedup ID.
func (sess *Session) lockAndLookUpHash(
	hash queue.DedupHash, lock func() (now int64, err error),
) (now int64, duplicate bool, err error) {
	s := sess.store
	file := s.checkpointer.file

	now, err = lock()
	if err != nil {
		return now, false, err
	}

	if s.ix.DuplicateInMemory(hash) {
		return now, true, nil
	}
	if !file.MayHaveDedup(hash) {
		return now, false, nil
	}

	// The ID may be on disk. Read it without the lock, and watch for other enqueues of the same ID meanwhile.
	s.ix.WatchDedup(hash)
	s.unlockIndex()
	sess.notifyWillBlock()
	expiryOnDisk, err := s.readDedupExpiry(hash)
	if err != nil {
		s.cancelDedupWatch(hash)
		return now, false, err
	}

	now, err = lock()
	if err != nil {
		s.cancelDedupWatch(hash)
		return now, false, err
	}

	expiryFromWatch := s.ix.UnwatchDedup(hash)
	duplicate = expiryOnDisk > now || expiryFromWatch > now
	return now, duplicate, nil
}

// cancelDedupWatch ends the watch of a lookup that has failed. It takes the index lock.
func (s *Store) cancelDedupWatch(hash queue.DedupHash) {
	s.lockIndex()
	defer s.unlockIndex()
	s.ix.UnwatchDedup(hash)
}

// readDedupExpiry reads a dedup ID's expiry time from the tree, in Unix ms. It returns 0 for an unknown ID. A corrupt
// entry is logged, and counts as unknown: a repeated job is better than a lost one.
func (s *Store) readDedupExpiry(hash queue.DedupHash) (int64, error) {
	expiresAt, err := s.checkpointer.file.DedupUntil(hash)
	if _, corrupt := errors.AsType[*tree.CorruptError](err); corrupt {
		s.corruption.Note(err)
		return expiresAt, nil // 0, since the read has failed
	}
	if err != nil {
		return expiresAt, s.noteFailedRead(fmt.Errorf("dedup IDs: %w", err))
	}
	return expiresAt, nil
}

// dedupStepsPerTick bounds the maintenance between two checks for memory pressure.
const dedupStepsPerTick = 8

// maintainDedup does a few steps of deleting expired dedup IDs. It runs every second even if nothing is written,
// because IDs expire, and because the sweep rebuilds their Bloom filters after a start.
func (cp *checkpointer) maintainDedup(ctx context.Context) {
	for range dedupStepsPerTick {
		if ctx.Err() != nil {
			return
		}

		cp.treeMu.Lock()
		more := cp.sweepDedup()
		cp.treeMu.Unlock()

		if !more {
			return
		}
	}
}

// sweepDedup does one step of deleting expired dedup IDs from the tree, and reports whether another is due. The caller
// must hold treeMu.
func (cp *checkpointer) sweepDedup() (more bool) {
	expiryCutoffMS := cp.wall.ExpiredUpTo()
	bloomFilterBytes := cp.opts.Memory / 8 // the limit for the filters that the sweep rebuilds

	more, err := cp.file.SweepDedup(expiryCutoffMS, bloomFilterBytes)
	if err != nil {
		cp.file.WarnOfUpkeep("deletion of expired dedup IDs failed and will be retried", err)
	}
	return more
}

package storage

import (
	"context"
	"fmt"
	"time"

	"qserver/storage/checkpoint"
	"qserver/storage/queue"
)

// An expired message is kept as a dead letter: see queue.Index.ProposeExpiry. This file deletes those dead letters when
// they are old, or sooner if an enqueue could otherwise be refused for the disk space or the memory that they take.

const (
	keepExpiredFor       = 7 * 24 * time.Hour
	checkOldExpiredEvery = time.Hour // the search passes over all older dead letters, so it is rare
)

// hasSpaceForExpired reports whether the disks have space to spare for expired messages. It needs no lock.
func (a *admission) hasSpaceForExpired() bool {
	return !a.diskLow.Load() && !a.diskFull.Load() && !a.followersFull.Load()
}

// stageExpiriesLocked stages the records of the messages that have expired, and reports whether there were any.
func (cm *committer) stageExpiriesLocked() (staged bool) {
	for _, msg := range cm.ix.TakeExpired() {
		op := cm.ix.ProposeExpiry(msg, cm.admission.hasSpaceForExpired())
		cm.stageSystemLocked(&op)
		staged = true
	}
	return staged
}

// expiredSweep says which expired dead letters to delete.
type expiredSweep struct {
	diedBefore int64       // Unix ms; 0: whenever they died
	onlyIdle   bool        // only in queues that exist for nothing else
	needed     func() bool // the sweep ends when this returns false
}

// deleteExpiredLoop deletes expired dead letters, until ctx ends or the store fails.
func (s *Store) deleteExpiredLoop(ctx context.Context) {
	tick := time.NewTicker(time.Second)
	defer tick.Stop()

	var nextAgeCheck, nextWarning time.Duration // monotonic
	for {
		select {
		case <-ctx.Done():
			return
		case <-s.failed:
			return
		case <-tick.C:
		}

		now, mono := s.clock()
		var sweep expiredSweep
		switch {
		case !s.hasExpiredToDelete():
			continue
		case !s.admission.hasSpaceForExpired():
			sweep.needed = func() bool { return !s.admission.hasSpaceForExpired() }
		case mono >= nextAgeCheck && s.trustsClock():
			nextAgeCheck = mono + checkOldExpiredEvery
			sweep = expiredSweep{diedBefore: now - keepExpiredFor.Milliseconds(), needed: s.trustsClock}
		case s.catalogNearlyFull():
			sweep = expiredSweep{onlyIdle: true, needed: s.catalogNearlyFull}
		default:
			continue
		}

		deleted, err := s.deleteExpired(ctx, sweep)
		if mono < nextWarning || ctx.Err() != nil {
			continue
		}
		if err != nil {
			s.log.Warn("cannot delete expired messages; will retry", "err", err)
			nextWarning = mono + time.Minute
		} else if deleted > 0 && sweep.diedBefore == 0 {
			s.log.Warn("short of disk space or memory: deleting expired messages early", "messages", deleted)
			nextWarning = mono + time.Minute
		}
	}
}

// hasExpiredToDelete reports whether there are expired dead letters, and this server may delete them.
func (s *Store) hasExpiredToDelete() bool {
	s.indexMu.Lock()
	defer s.indexMu.Unlock()
	return s.ix.Summary().DeadExpired > 0 && s.checkAcceptsChangesLocked() == nil
}

// trustsClock reports whether the clock is reliable enough to delete messages for their age.
func (s *Store) trustsClock() bool {
	s.lockIndex() // locking also reads the clock
	defer s.unlockIndex()
	return !s.ix.ExpirySuspended()
}

// catalogNearlyFull reports whether three quarters of the memory for queues are in use.
func (s *Store) catalogNearlyFull() bool {
	s.indexMu.Lock()
	defer s.indexMu.Unlock()
	return s.catalogBytesLocked() >= s.opts.maxCatalogBytes()/4*3
}

// deleteExpired runs sweep over all queues, and returns how many dead letters it has deleted. It continues past a queue
// that the disk cannot read.
func (s *Store) deleteExpired(ctx context.Context, sweep expiredSweep) (deleted int, readErr error) {
	sess := s.internalSession()
	afterName := "" // the queues are visited in batches, in the order of their names
	for {
		now := s.lockIndex()
		names, nextName := s.ix.WithDeadExpired(afterName, sweep.onlyIdle, now-s.opts.ForgetAfter.Milliseconds())
		s.unlockIndex()

		for _, name := range names {
			count, err := sess.deleteExpiredOf(ctx, name, sweep)
			deleted += count
			if IsIOError(err) && s.Err() == nil {
				readErr = fmt.Errorf("queue %q: %w", name, err)
			} else if err != nil {
				return deleted, err
			}
		}

		if nextName == "" {
			return deleted, readErr
		}
		afterName = nextName
	}
}

// deleteExpiredOf runs sweep over the named queue, oldest first. It finds only what a checkpoint has written.
func (sess *Session) deleteExpiredOf(ctx context.Context, name string, sweep expiredSweep) (deleted int, err error) {
	change := bulkChange{
		selection:  newSelection(name, Dead, MessageFilter{HasErrorClass: true, ErrorClass: queue.ExpiredErrorClass}),
		kind:       Delete,
		reason:     queue.Expired,
		diedBefore: sweep.diedBefore,
	}

	var cursor checkpoint.SortKey
	for ctx.Err() == nil && sweep.needed() {
		count, next, done, err := sess.runBulkStep(&change, cursor, messagesPerStep)
		deleted += count
		if err != nil || done {
			return deleted, err
		}
		cursor = next
	}
	return deleted, ctx.Err()
}

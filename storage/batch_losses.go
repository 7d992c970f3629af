package storage

import (
	"context"
	"errors"
	"fmt"
	"syscall"

	"qserver/storage/datadir"
	"qserver/storage/queue"
	"qserver/storage/ulog"
)

// A lost enqueue leaves no trace in its batch's counts, and jobs can join any unfinished batch, even a closed one. A
// store that may lack acknowledged records therefore aborts all its batches before it accepts writes.
//
// Two things on disk say that this is due, and both stay until the aborts are fsynced: the role of a slave in the tree,
// and the mark of datadir.MarkIncomplete.

// abortBatchesLocked stages the abort of every unfinished batch, and returns how many were not aborted yet. The caller
// must then call saveLosses.
func (s *Store) abortBatchesLocked() (aborted int) {
	for b := range s.ix.Batches(0) {
		if b.State != queue.BatchAborted {
			op := s.ix.ProposeBatchState(b, queue.BatchAborted)
			s.stageSystemLocked(&op)
			aborted++
		}
	}
	return aborted
}

// saveLosses commits the records of abortBatchesLocked and skipIDsLocked, and fsyncs them in every mode.
func (s *Store) saveLosses(aborted int) error {
	if err := s.flush(); err != nil {
		return err
	}
	if err := s.Sync(); err != nil {
		return err
	}

	if aborted > 0 {
		s.logAborts(aborted)
	}
	return nil
}

func (s *Store) logAborts(count int) {
	s.log.Warn("unfinished batches aborted: the data may lack some of their members", "count", count)
}

// AbortBatchesIfIncomplete prepares a store for founding a cluster. If its data may lack acknowledged records, as that
// of a backup or of another cluster's survivor may, it aborts the batches. It changes the tree and logs no record, so
// call it before the store has been copied to another node or has received a record.
func (s *Store) AbortBatchesIfIncomplete() error {
	if !s.mayLackRecords {
		return s.saveConvertedRole()
	}

	s.checkpointer.treeMu.Lock()
	aborted, err := s.checkpointer.file.AbortJobBatches()
	s.checkpointer.treeMu.Unlock()
	if err != nil || aborted == 0 {
		return err
	}

	s.indexMu.Lock()
	for b := range s.ix.Batches(0) {
		b.State = queue.BatchAborted
	}
	s.indexMu.Unlock()

	s.logAborts(aborted)
	return nil
}

// awaitsConversion reports whether a recovering store has a standalone server's complete batches, and has yet to found
// its cluster. It must not save the role of a follower before then, or a restart would abort them.
func (s *Store) awaitsConversion() bool {
	node := s.opts.Consensus
	return node != nil && !node.InCluster() && !s.mayLackRecords && s.hasBatches()
}

func (s *Store) hasBatches() bool {
	s.indexMu.Lock()
	defer s.indexMu.Unlock()

	for range s.ix.Batches(0) {
		return true
	}
	return false
}

// saveConvertedRole saves the role that awaitsConversion may have postponed.
func (s *Store) saveConvertedRole() error {
	s.roleMu.Lock()
	defer s.roleMu.Unlock()

	if _, master, err := s.checkpointer.file.Role(); err != nil || master != "" {
		return err
	}
	return s.saveRole(s.opts.Master)
}

// mayLoseEnqueues reports whether a power cut can undo acknowledged enqueues.
func (o *Options) mayLoseEnqueues() bool { return o.Consensus == nil && o.syncsInBackground() }

// markUnsynced leaves the data directory marked until Close if a power cut can undo enqueues, because nothing in the
// log shows whether one has.
func (s *Store) markUnsynced() error {
	if !s.opts.mayLoseEnqueues() {
		return nil
	}
	err := datadir.MarkUnsynced(s.dir, s.opts.FS)

	// The server must start on a full disk, so that workers can free space. It needs no mark if it fsyncs enqueues.
	if errors.Is(err, syscall.ENOSPC) {
		s.log.Warn("the disk is full: using -sync enqueue until the next start", "err", err)
		s.opts.Sync = SyncEnqueue
		err = datadir.UnmarkIncomplete(s.dir, s.opts.FS)
	}
	if err != nil {
		return fmt.Errorf("record whether the update log is complete: %w", err)
	}
	return nil
}

// markOnFailure calls markIfLogFailed as soon as the store fails, because the process may not get as far as Close.
func (s *Store) markOnFailure(ctx context.Context) {
	select {
	case <-ctx.Done():
	case <-s.failed:
		_ = s.markIfLogFailed() // Close tries again, and reports the error
	}
}

// markIfLogFailed makes the mark of markUnsynced unconditional after a failed write or fsync, which can lose pages
// without a reboot.
func (s *Store) markIfLogFailed() error {
	if err := s.ulog.Err(); err == nil || errors.Is(err, ulog.ErrClosed) || !s.opts.mayLoseEnqueues() {
		return nil
	}
	return datadir.MarkIncomplete(s.dir, s.opts.FS)
}

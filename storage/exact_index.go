package storage

import "qserver/storage/queue"

// preloadRecords bounds the memory of one preload.
const preloadRecords = 1024

// shouldPreload reports whether this replica reads cold messages before it applies their records. A cluster's follower
// does, so that prepareToLead has nothing to do after an election. It stops while checkpoints fail, because only they
// free that memory.
func (cp *checkpointer) shouldPreload() bool {
	return cp.opts.Consensus != nil && !cp.admission.checkpointFailed.Load()
}

// preload prepares a replica to apply ops, its next log records. It loads the messages that they change, and keeps them
// in memory until release is called. Otherwise the index would have to guess the state of those that are cold.
//
// It skips messages that cannot be loaded, and does nothing on a master. The caller must hold Store.roleMu.
func (cp *checkpointer) preload(ops []queue.Op) (release func()) {
	cp.lockIndex()
	defer cp.unlockIndex()

	isMaster := cp.master == ""
	if isMaster || cp.checkOpenLocked() != nil {
		return func() {}
	}

	preload := cp.ix.BeginPreload(ops)
	cp.loadColdLocked(&preload)
	return func() {
		cp.indexMu.Lock()
		defer cp.indexMu.Unlock()
		cp.ix.EndPreload(&preload)
	}
}

// loadColdLocked loads the messages that preload.Cold lists. It releases the index lock while it reads them, and reads
// them again if a checkpoint intervenes.
//
// It gives up after loadAttempts, and leaves the messages on disk. It does not report read errors, because the next
// checkpoint reads the same rows and reports them.
func (cp *checkpointer) loadColdLocked(preload *queue.Preload) {
	for range loadAttempts {
		if len(preload.Cold) == 0 {
			return
		}

		version := cp.treeVersionLocked()
		cp.unlockIndex()
		rows, err := cp.file.RowsOf(preload.Cold)
		cp.lockIndex()

		if err != nil {
			continue
		}
		if cp.treeUnchangedLocked(version) {
			cp.ix.FillPreload(preload, rows) // empties preload.Cold, which ends the loop
		}
	}
}

// prepareToLead corrects any outdated messages in a replica's tree and index before it becomes the master. It
// checkpoints only as many records as that needs, because clients are waiting. The caller must hold Store.roleMu, so
// that no record is applied meanwhile.
func (cp *checkpointer) prepareToLead() error {
	// Records may have changed cold messages. Update their rows before a master loads them.
	cp.indexMu.Lock()
	lastChangeLSN := cp.ix.ColdChanged()
	cp.indexMu.Unlock()
	if err := cp.catchUpTo(lastChangeLSN); err != nil {
		return err
	}

	if !cp.indexMayBeStale() {
		return nil
	}

	// The messages in memory may be wrong too. Write every record to the tree, and then unload them, so that they are
	// read from disk again.
	if err := cp.catchUpTo(cp.applied.Load()); err != nil {
		return err
	}
	return cp.unloadIndex()
}

// indexMayBeStale reports whether the index needs correcting before this replica can lead: see
// queue.Index.Approximate. It takes the index lock.
func (cp *checkpointer) indexMayBeStale() bool {
	cp.indexMu.Lock()
	defer cp.indexMu.Unlock()
	return cp.ix.Approximate()
}

// unloadIndex drops all messages from a replica's memory if some may be stale, so that they are read from disk again.
// A message can be stale if the replica loaded it from the tree while a change to it was still only in the log.
//
// It does nothing until the tree has caught up with the log. It takes treeMu and the index lock.
func (cp *checkpointer) unloadIndex() error {
	if !cp.indexMayBeStale() {
		return nil
	}

	// Read the state to start over from.
	cp.treeMu.Lock()
	defer cp.treeMu.Unlock()
	queues, err := cp.file.LiveQueues()
	if err != nil {
		return err
	}
	holds, err := cp.file.Holds() // a hold blocks an ordered message group while one of its jobs awaits a retry
	if err != nil {
		return err
	}

	cp.lockIndex()
	defer cp.unlockIndex()

	// Check again, since the index was unlocked during the reads.
	if !cp.shouldUnloadIndexLocked() {
		return nil
	}

	// Drop the messages, and reset the queues to their state in the tree.
	cp.ix.Unload(queues)
	for _, hold := range holds {
		cp.ix.RestoreHold(hold)
	}
	cp.tree.generation++ // invalidates the reads in progress
	cp.publishMemoryUseLocked()
	return nil
}

// shouldUnloadIndexLocked reports whether this is a replica whose index may be stale, and whose tree has every record.
func (cp *checkpointer) shouldUnloadIndexLocked() bool {
	staleReplica := cp.ix.Approximate() && cp.ix.Following()
	treeCaughtUp := cp.tree.lsn == cp.stagedLSN
	return staleReplica && treeCaughtUp
}

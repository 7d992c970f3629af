package storage

import (
	"math"

	"qserver/storage/datadir"
	"qserver/storage/ulog"
)

const (
	// idleTreeBytes is the size from which an idle server compacts a mostly empty tree.
	idleTreeBytes = 8 << 20
	// largeTreeBytes is the amount of data from which the log keeps its preallocated segments. They are small by
	// comparison, and leave room for the backlog's acks if the disk fills up.
	largeTreeBytes = 256 << 20
	// freeingSteps is how many transactions may free deleted bodies before the checkpoint gets its turn.
	freeingSteps = 32
)

// reclaim frees the disk space that only a busy server needs.
func (cp *checkpointer) reclaim() {
	cp.treeMu.Lock()
	defer cp.treeMu.Unlock()

	cp.compactIfAtLeast(idleTreeBytes)
	if err := cp.reclaimLog(); err != nil {
		cp.log.Warn("segment of the update log not released", "err", err)
	}
}

// freeDeletedBodies frees the space of deleted bodies while the disk is full or nearly so. It stops after freeingSteps
// steps, so that a checkpoint can run, and then wakes the checkpointer's loop to call it again.
func (cp *checkpointer) freeDeletedBodies() {
	a := cp.admission
	for range freeingSteps {
		if !a.diskLow.Load() && !a.diskFull.Load() {
			return
		}

		cp.treeMu.Lock()
		more := cp.file.FreeDeletedBodies()
		cp.treeMu.Unlock()
		if !more {
			return
		}

		cp.file.DropPages()
		a.refreshDiskBudget()
	}

	a.wakeCheckpointer.notify()
}

// compactIfAtLeast rewrites a mostly empty tree if its file has at least minFileBytes. It does not rewrite it if the
// disk lacks space even for the live bodies, because the attempt would fill the disk. The caller must hold treeMu.
func (cp *checkpointer) compactIfAtLeast(minFileBytes int64) {
	if cp.admission.filesRemoved.Load() {
		return
	}

	cp.indexMu.Lock()
	bodyBytesInTree := cp.ix.Summary().Bytes - cp.ix.FreshBytes() // all, minus those not yet checkpointed
	cp.indexMu.Unlock()

	freeBytes, _, err := datadir.Space(cp.admission.dir)
	lacksSpace := err == nil && freeBytes < bodyBytesInTree
	if lacksSpace {
		minFileBytes = math.MaxInt64 // prevents the rewrite, but Compact still frees deleted bodies
	}
	cp.file.Compact(minFileBytes)
}

// reclaimLog shrinks the log of an idle store. It releases the old segments that are kept only to satisfy
// Options.LogSegments. The caller must hold treeMu.
func (cp *checkpointer) reclaimLog() error {
	totalBytes, activeSegmentBytes := cp.ulog.Size()
	if totalBytes <= ulog.SmallBytes || !cp.mayReclaimLog() {
		return nil
	}

	// Release the segments before the oldest one that the tree or a slave needs.
	checkpointedUpTo := cp.file.Base().Place
	keepFrom := cp.retention.Needed(checkpointedUpTo)
	if err := cp.ulog.Release(keepFrom); err != nil {
		return err
	}

	// The current segment cannot be released, so if it is large, continue in a small one. A later call releases the
	// large one. That gives processes that follow the log's files (see ulog.Tailer) time to finish reading it.
	if activeSegmentBytes <= ulog.SmallBytes {
		return nil
	}
	if rotated := cp.rotateLog(); !rotated {
		return nil
	}

	cp.admission.prepareSpareSegment()
	return cp.retention.Save() // after a crash, a slave whose saved position was released would count as lost
}

// mayReclaimLog reports whether an idle store can do without its large and old log segments. It takes the index lock.
func (cp *checkpointer) mayReclaimLog() bool {
	if _, used := cp.file.Size(); used >= largeTreeBytes {
		return false // the log is small by comparison
	}
	if cp.opts.RetainAll {
		return false
	}
	if cp.admission.filesRemoved.Load() { // someone has moved or deleted the data files
		return false
	}
	if cp.admission.diskFull.Load() {
		return cp.fewMessagesRemain() // a large backlog needs the log's space for its acks
	}
	if cp.opts.LogSegments == 0 { // no old segments are to be kept
		return true
	}

	// Old segments help a node to rejoin after a failover. Without messages, it has none to recover from them, and a
	// snapshot is cheap.
	cp.indexMu.Lock()
	defer cp.indexMu.Unlock()
	summary := cp.ix.Summary()
	return summary.Live+summary.Dead == 0
}

// rotateLog continues the log in a new, small segment, so that the current one can be deleted, and reports whether it
// did. It gives up if the log is in use. The caller must hold treeMu.
func (cp *checkpointer) rotateLog() bool {
	if !cp.rotateMu.TryLock() { // a slave holds it while it applies its master's records
		return false
	}
	defer cp.rotateMu.Unlock()

	// Make sure that the next segment's file exists. It is normally created ahead, but not on a full disk.
	if err := cp.ulog.PrepareSmall(); err != nil {
		return false
	}

	cp.indexMu.Lock()
	rotation := cp.stageRotationLocked()
	if rotation == nil {
		cp.indexMu.Unlock()
		return false
	}

	cp.writeRotationAndUnlockIndex(rotation)
	return true
}

// stageRotationLocked returns a batch without records, whose write switches the log to its next segment. It returns nil
// if that is impossible now, for example while records are being written or the segment is still empty.
//
// It also returns nil while a slave lags: nothing could be released, and the unused space would count against
// Options.LogKeep.
func (cp *checkpointer) stageRotationLocked() *ulog.Batch {
	if !cp.logIdleLocked() || !cp.retention.CaughtUp(cp.stagedLSN) {
		return nil
	}
	return cp.ulog.Rotate()
}

// writeRotationAndUnlockIndex releases the index lock, and writes the batch that switches the log to its next segment.
func (cp *checkpointer) writeRotationAndUnlockIndex(rotation *ulog.Batch) {
	const fsync = false
	cp.writeExclusivelyAndUnlock(func() error { return cp.ulog.Write(rotation, fsync) })
	cp.streams.Synced() // only wakes the slaves' streams, so that they leave the old segment
}

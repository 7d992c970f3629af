package storage

// staleMax is how many rows of the tree may be out of date before a checkpoint is due.
const staleMax = 128 << 10

// checkPressureLocked keeps memory within its budget. Above half of the budget it drops bodies, and above five eighths
// it requests a checkpoint. It also requests one for the other reasons of checkpointDueLocked.
func (cm *committer) checkPressureLocked() {
	budget := cm.memoryBudgetLocked()
	cm.ix.DropBodies(budget / 2)

	usedBytes := cm.publishMemoryUseLocked()
	memoryShort := usedBytes > budget/8*5
	if cm.checkpointDueLocked(memoryShort, staleMax, cm.opts.SegmentBytes) {
		cm.admission.wakeCheckpointer.notify()
	}
}

// memoryBudgetLocked returns the memory budget for messages: Options.Memory minus what queues and reservations use, but
// at least a quarter of Options.Memory.
func (cm *committer) memoryBudgetLocked() int64 {
	minBudget := cm.opts.Memory / 4
	remaining := cm.opts.Memory - cm.ix.QueueBytes() - cm.ix.ReservedBytes()
	return max(remaining, minBudget)
}

// publishMemoryUseLocked copies the index's memory figures to admission, which uses them to slow clients down. It
// returns the bytes that messages use.
func (cm *committer) publishMemoryUseLocked() int64 {
	usedBytes := cm.ix.Bytes()
	cm.admission.memoryUsed.Store(usedBytes)
	cm.admission.memoryLimit.Store(cm.memoryBudgetLocked())
	cm.admission.staleBytes.Store(cm.ix.StaleBytes())
	cm.admission.uncheckpointedBytes.Store(cm.ix.FreshBytes())
	return usedBytes
}

// checkpointDueLocked reports whether it is time to write the log's changes to the tree, which frees memory and log
// space. That is so if either is short, if the tree has more than maxStaleRows outdated rows, or if it lags too far
// behind the log.
func (cm *committer) checkpointDueLocked(memoryShort bool, maxStaleRows int, maxLogBytes int64) bool {
	lagBytes := cm.ulog.Behind(cm.tree.logOffset)
	diskShort := cm.admission.diskFull.Load() && lagBytes > 0
	if memoryShort || diskShort {
		return true
	}

	// The lag is normally limited to maxLogBytes. Allow three times as much if it is mostly messages that are still
	// queued: if workers ack them soon, they never have to be written to the tree.
	mostlyGarbage := cm.ix.FreshBytes() < lagBytes/2
	if mostlyGarbage && lagBytes > maxLogBytes {
		return true
	}
	if lagBytes > 3*maxLogBytes {
		return true
	}

	return cm.ix.StaleRows() > maxStaleRows
}

package storage

// staleMax is how many rows of the tree may be out of date before a checkpoint is due.
const staleMax = 128 << 10

// pressureLocked keeps memory within its budget. Above half of the budget it drops bodies, and above five eighths it
// requests a checkpoint. It also requests one for the other reasons of checkpointDueLocked.
func (c *committer) pressureLocked() {
	most := c.memoryLocked()
	c.ix.DropBodies(most / 2)
	if c.checkpointDueLocked(c.countMemoryLocked() > most/8*5, staleMax, c.opts.SegmentBytes) {
		c.admission.short.set()
	}
}

// memoryLocked returns the memory budget for messages: Options.Memory minus what queues and reservations use, but at
// least a quarter of Options.Memory.
func (c *committer) memoryLocked() int64 {
	least := c.opts.Memory / 4
	if c.master != "" { // a replica that old dedup IDs have filled must still receive the activation that frees them
		least += c.ix.LegacyDedupBytes()
	}
	return max(c.opts.Memory-c.ix.QueueBytes()-c.ix.ReservedBytes(), least)
}

// countMemoryLocked tells admission how much memory messages take, and returns it.
func (c *committer) countMemoryLocked() int64 {
	n := c.ix.Bytes()
	c.admission.memory.Store(n)
	c.admission.memoryLimit.Store(c.memoryLocked())
	c.admission.stale.Store(c.ix.StaleBytes())
	c.admission.fresh.Store(c.ix.FreshBytes())
	return n
}

// checkpointDueLocked reports whether a checkpoint is due: memory is short, the disk is full, the tree has more than
// stale outdated rows, or more than length bytes of the log are not in the tree. While most of those bytes are live
// messages, three times as many are allowed, since a backlog that is drained soon need not reach the tree.
func (c *committer) checkpointDueLocked(memoryShort bool, stale int, length int64) bool {
	behind := c.ulog.Behind(c.tree.place)
	diskShort := c.admission.full.Load() && behind > 0
	logTooLong := behind > 3*length || (behind > length && c.ix.FreshBytes() < behind/2)
	return memoryShort || diskShort || logTooLong || c.ix.StaleRows() > stale
}

package storage

// staleMax is how many rows of the tree may be out of date before a checkpoint is due.
const staleMax = 128 << 10

// pressureLocked keeps memory within its budget: from half of it on bodies are dropped, from five eighths on the checkpoint runs.
func (c *committer) pressureLocked() {
	most := c.memoryLocked()
	c.ix.DropBodies(most / 2)
	if c.checkpointDueLocked(c.countMemoryLocked() > most/8*5, staleMax, c.opts.SegmentBytes) {
		c.admission.short.set()
	}
}

// memoryLocked is how much memory messages may take: what queues and reservations leave of Options.Memory, and a quarter of it in any case.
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
	c.admission.most.Store(c.memoryLocked())
	c.admission.stale.Store(c.ix.StaleBytes())
	c.admission.fresh.Store(c.ix.FreshBytes())
	return n
}

// checkpointDueLocked says whether the checkpoint is due: memory is short, too many rows of the tree are stale, or the log behind the tree
// is longer than length. While most of that is live messages it may be three times as long, since a backlog that is drained soon need
// not touch the tree.
func (c *committer) checkpointDueLocked(memoryShort bool, stale int, length int64) bool {
	behind := c.ulog.Behind(c.tree.place)
	return memoryShort || c.admission.full.Load() && behind > 0 || c.ix.StaleRows() > stale ||
		behind > 3*length || behind > length && c.ix.FreshBytes() < behind/2
}

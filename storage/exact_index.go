package storage

import "qserver/storage/queue"

// preloadRecords bounds the memory of one preload.
const preloadRecords = 1024

// preloads reports whether this replica reads cold messages before it applies their records. A cluster's follower does,
// so that prepareToLead has nothing to do after an election. It stops while checkpoints fail, because only they free
// that memory.
func (c *checkpointer) preloads() bool {
	return c.opts.Consensus != nil && !c.admission.checkpointFailed.Load()
}

// preload keeps the messages of a replica's next records in memory until release is called. The caller holds
// Store.roleMu.
func (c *checkpointer) preload(ops []queue.Op) (release func()) {
	c.lockIndex()
	defer c.unlockIndex()
	if c.master == "" || c.endedLocked() != nil {
		return func() {}
	}

	p := c.ix.BeginPreload(ops)
	for try := 0; len(p.Cold) > 0 && try < loadAttempts; try++ {
		read := c.beginTreeReadLocked()
		c.unlockIndex()
		rows, err := c.file.RowsOf(p.Cold) // the checkpoint reads the same rows, and reports an error
		c.lockIndex()
		if err == nil && read.validLocked(c.committer) {
			c.ix.FillPreload(&p, rows)
		}
	}

	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.ix.EndPreload(&p)
	}
}

// prepareToLead makes the index of a replica exact. It checkpoints only as many records as that needs, because clients
// are waiting for a master. The caller must hold Store.roleMu, so that no record is applied meanwhile.
func (c *checkpointer) prepareToLead() error {
	// Some records may have changed cold messages. Their rows must be up to date before a master loads them.
	c.mu.Lock()
	changed := c.ix.ColdChanged()
	c.mu.Unlock()
	if err := c.catchUpTo(changed); err != nil {
		return err
	}
	if !c.approximate() {
		return nil
	}

	// The index itself may be wrong. It can be rebuilt only from a tree that has every record.
	if err := c.catchUpTo(c.applied.Load()); err != nil {
		return err
	}
	return c.unloadIndex()
}

// approximate reports whether the index needs correcting before this replica can lead: see queue.Index.Approximate. It
// takes the index lock.
func (c *checkpointer) approximate() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.ix.Approximate()
}

// unloadIndex corrects an approximate index, if the tree has every record. See queue.Index.Unload. It takes treeMu and
// the index lock.
func (c *checkpointer) unloadIndex() error {
	if !c.approximate() {
		return nil
	}

	c.treeMu.Lock()
	defer c.treeMu.Unlock()
	rows, err := c.file.LiveQueues()
	if err != nil {
		return err
	}
	holds, err := c.file.Holds()
	if err != nil {
		return err
	}

	c.lockIndex()
	defer c.unlockIndex()
	if c.ix.Approximate() && c.ix.Following() && c.tree.lsn == c.staged {
		c.ix.Unload(rows)
		for _, h := range holds {
			c.ix.RestoreHold(h)
		}
		c.tree.generation++ // reads in progress are for the old windows
		c.countMemoryLocked()
	}
	return nil
}

package storage

// prepareToLead makes the index of a replica exact. No record may be applied meanwhile. The tree gets only as many records as that needs,
// because clients are waiting for a master.
func (c *checkpointer) prepareToLead() error {
	c.mu.Lock()
	changed := c.ix.ColdChanged()
	c.mu.Unlock()
	if err := c.catchUpTo(changed); err != nil || !c.approximate() {
		return err
	}
	if err := c.catchUpTo(c.applied.Load()); err != nil {
		return err
	}
	return c.unloadIndex()
}

func (c *checkpointer) approximate() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.ix.Approximate()
}

// unloadIndex corrects an approximate index, if the tree has every record. See queue.Index.Unload.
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

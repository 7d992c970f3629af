package storage

import (
	"math"

	"qserver/storage/folder"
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
func (c *checkpointer) reclaim() {
	c.treeMu.Lock()
	defer c.treeMu.Unlock()
	c.compactFrom(idleTreeBytes)
	if err := c.reclaimLog(); err != nil {
		c.log.Warn("segment of the update log not released", "err", err)
	}
}

// freeDeletedBodies frees the space of deleted bodies while the disk is full or nearly so. If it is not done, the loop
// calls it again.
func (c *checkpointer) freeDeletedBodies() {
	a := c.admission
	for range freeingSteps {
		if !a.tight.Load() && !a.full.Load() {
			return
		}
		c.treeMu.Lock()
		more := c.file.FreeDeletedBodies()
		c.treeMu.Unlock()
		if !more {
			return
		}
		c.file.DropPages()
		a.watchDisk()
	}
	a.short.set()
}

// compactFrom rewrites a mostly empty tree, unless its file is smaller than least bytes. It does not rewrite it if the
// disk lacks space even for the live bodies, because the attempt would fill the disk. The caller must hold treeMu.
func (c *checkpointer) compactFrom(least int64) {
	if c.admission.removed.Load() {
		return
	}
	c.mu.Lock()
	bodies := c.ix.Summary().Bytes - c.ix.FreshBytes()
	c.mu.Unlock()
	if free, _, err := folder.Space(c.admission.dir); err == nil && free < bodies {
		least = math.MaxInt64
	}
	c.file.Compact(least)
}

// reclaimLog releases the segments that are kept only for Options.LogSegments, and ends a large current segment. That
// one is released in a later pass, which gives tailers time to leave it. The caller must hold treeMu.
func (c *checkpointer) reclaimLog() error {
	total, active := c.ulog.Size()
	if total <= ulog.SmallBytes || !c.mayReclaimLog() {
		return nil
	}
	if err := c.ulog.Release(c.retention.Needed(c.file.Base().Place)); err != nil {
		return err
	}
	if active <= ulog.SmallBytes || !c.rotateLog() {
		return nil
	}
	c.admission.prepareSpare()
	return c.retention.Save() // after a crash, a slave whose saved position was released would count as lost
}

// mayReclaimLog reports whether an idle store can do without its large and old log segments. It takes the index lock.
func (c *checkpointer) mayReclaimLog() bool {
	if _, used := c.file.Size(); used >= largeTreeBytes || c.opts.RetainAll || c.admission.removed.Load() {
		return false
	}
	if c.admission.full.Load() {
		return c.drained() // otherwise acks need the space
	}
	if c.opts.LogSegments == 0 {
		return true
	}
	// Without messages, a rejoin has nothing to rescue from old segments, and a snapshot is cheap.
	c.mu.Lock()
	defer c.mu.Unlock()
	sum := c.ix.Summary()
	return sum.Live+sum.Dead == 0
}

// rotateLog continues the log in a small segment, and reports whether it did. It does not while a slave lags: nothing
// could be released, and the unused space would count against Options.LogKeep. The caller must hold treeMu.
func (c *checkpointer) rotateLog() bool {
	if !c.rotateMu.TryLock() {
		return false
	}
	defer c.rotateMu.Unlock()

	if err := c.ulog.PrepareSmall(); err != nil { // a full disk may have had no space for the usual spare
		return false
	}

	var rotation *ulog.Batch
	c.mu.Lock()
	if c.logUnusedLocked() && c.retention.CaughtUp(c.staged) {
		rotation = c.ulog.Rotate()
	}
	if rotation == nil {
		c.mu.Unlock()
		return false
	}

	c.writeAloneAndUnlock(func() error { return c.ulog.Write(rotation, false) })
	c.streams.Synced() // they leave the old segment
	return true
}

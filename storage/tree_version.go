package storage

import "qserver/storage/queue"

// treeVersion detects whether rows that were read from the tree without the index lock may still be used.
//
// Reading the tree can block on the disk, so the index is unlocked meanwhile, and messages keep changing. The index
// remembers which rows those changes have made stale, and ignores them, but only until a checkpoint has rewritten them.
// For example, a refill reads the row of message 7. The message is then acked, a checkpoint deletes its row, and the
// index forgets it. If the refill now used its copy of the row, the message would be delivered again.
//
// Each checkpoint therefore increments treePosition.generation, and readers follow this pattern:
//
//	cm.lockIndex()
//	version := cm.treeVersionLocked()
//	cm.unlockIndex()
//	// Read the rows.
//	cm.lockIndex()
//	if cm.treeUnchangedLocked(version) {
//		// Use the rows before unlocking.
//	}
//	cm.unlockIndex()
//
// After an invalid read, a request reads again at once. A background loop may leave that to its next turn.
//
// A purge also makes rows stale, but does not change the generation. Most index methods that take rows skip purged ones
// themselves. Index.FillGroups and Index.FillAges do not, so reads for them must start with treeVersionForGroupsLocked.
// Neither does Index.RestoreRetry, whose rows Store.eachStillInState filters first.
type treeVersion struct {
	generation uint64
	queue      *queue.Queue // if set, a purge of this queue also invalidates the read
	purgedID   uint64       // queue.PurgedID() when the read began
}

// treeVersionLocked returns the tree's current version, which the next checkpoint outdates.
func (cm *committer) treeVersionLocked() treeVersion {
	return treeVersion{generation: cm.tree.generation}
}

// treeVersionForGroupsLocked returns the tree's current version for a read of the message groups of q. Both a
// checkpoint and a purge of q outdate it.
func (cm *committer) treeVersionForGroupsLocked(q *queue.Queue) treeVersion {
	return treeVersion{generation: cm.tree.generation, queue: q, purgedID: q.PurgedID()}
}

// treeUnchangedLocked reports whether version is still current, so that the rows read since it was taken may be passed
// to the index. The caller must keep the index lock until it has used them.
func (cm *committer) treeUnchangedLocked(version treeVersion) bool {
	purged := version.queue != nil && version.queue.PurgedID() != version.purgedID
	return version.generation == cm.tree.generation && !purged
}

package storage

import "qserver/storage/checkpoint"

// maxRowsPerAgeRefresh is the approximate number of rows that one call of refreshGroupAges reads.
const maxRowsPerAgeRefresh = 4096

// refreshGroupAges corrects the ages of some message groups of one queue. A group remembers the age of its oldest
// message on disk, which must be read again from the tree if that message may have been removed. Gets cannot be relied
// on for that, because they do not read a group that is at its limit. It takes the index lock, and does nothing on a
// slave.
func (t *timekeeper) refreshGroupAges() {
	t.indexMu.Lock()
	q, groups := t.ix.PlanAgeRead()
	if groups == nil || !t.leadsLocked() {
		t.indexMu.Unlock()
		return
	}
	version := t.treeVersionForGroupsLocked(q)
	query := checkpoint.WindowRange{
		Queue:     q.Num,
		PurgedID:  q.PurgedID(),
		Rows:      maxRowsPerAgeRefresh,
		Bytes:     windowBytes,
		SkipBytes: skipBytes, // limits the deleted rows that the read passes over
	}
	t.indexMu.Unlock()

	defer t.file.DropPages() // frees the memory that the read has mapped
	if err := t.file.ReadGroups(query, groups); err != nil {
		_ = t.noteCorruption(err)
		return
	}

	// Discard the result if a checkpoint or a purge has intervened.
	t.lockIndex()
	defer t.unlockIndex()
	if t.leadsLocked() && t.treeUnchangedLocked(version) {
		t.ix.FillAges(q, groups)
	}
}

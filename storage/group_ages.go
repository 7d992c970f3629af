package storage

import "qserver/storage/checkpoint"

// ageRows is the approximate number of rows that one call of refreshGroupAges reads.
const ageRows = 4096

// refreshGroupAges reads the tree to correct the ages of some message groups whose cold (on-disk) messages have been
// removed. Gets cannot be relied on for that, because they do not read a group that is at its limit. It takes the index
// lock, and does nothing on a slave.
func (t *timekeeper) refreshGroupAges() {
	t.indexMu.Lock()
	q, groups := t.ix.PlanAgeRead()
	if groups == nil || !t.leadsLocked() {
		t.indexMu.Unlock()
		return
	}
	version := t.treeVersionForGroupsLocked(q)
	r := checkpoint.WindowRange{Queue: q.Num, PurgedID: q.PurgedID(), Rows: ageRows, Bytes: windowBytes, SkipBytes: skipBytes}
	t.indexMu.Unlock()

	defer t.file.DropPages()
	if err := t.file.ReadGroups(r, groups); err != nil {
		_ = t.noteCorruption(err)
		return
	}

	t.lockIndex()
	defer t.unlockIndex()
	if t.leadsLocked() && version.validLocked(t.committer) {
		t.ix.FillAges(q, groups)
	}
}

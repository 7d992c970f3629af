package storage

import "qserver/storage/checkpoint"

// ageRows is how many rows one call of refreshGroupAges reads, about.
const ageRows = 4096

// refreshGroupAges corrects the ages of some groups that have lost cold messages. No get reads a group that is at its limit.
func (t *timekeeper) refreshGroupAges() {
	t.mu.Lock()
	q, read := t.ix.PlanAgeRead()
	if read == nil || !t.leadsLocked() {
		t.mu.Unlock()
		return
	}
	generation := t.tree.generation
	r := checkpoint.WindowRange{Queue: q.Num, PurgedID: q.PurgedID(), Rows: ageRows, Bytes: windowBytes, SkipBytes: skipBytes}
	t.mu.Unlock()
	defer t.file.DropPages()
	if err := t.file.ReadGroups(r, read); err != nil {
		_ = t.noteDamage(err)
		return
	}
	t.lockIndex()
	defer t.unlockIndex()
	if t.leadsLocked() && t.tree.generation == generation && q.PurgedID() == r.PurgedID {
		t.ix.FillAges(q, read)
	}
}

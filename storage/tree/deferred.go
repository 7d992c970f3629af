package tree

import (
	"bytes"
	"errors"
	"slices"
	"syscall"
)

// Deleting a plain row rewrites its leaf, and often the next one too. Large rows that leave in random order would thus
// be written several times. A table with DeferDeletes therefore only marks a deleted row, with an empty entry of the
// same key in its runs, and removes the marked rows of a leaf together. A leaf that loses all its rows is freed without
// a write.
const (
	minDeadToLiveRatio  = 7       // a leaf is rewritten once it has this many times as many deleted bytes as live ones
	sweptMarks          = 16      // marks whose leaves a transaction revisits
	forcedMarks         = 256     // marks that RemoveDeleted removes
	maxForcedSweepBytes = 1 << 20 // of leaves per RemoveDeleted; the copies need space before the originals are freed
	joinedPages         = 8       // size in pages up to which RemoveDeleted joins leaves
	dropAfter           = 128     // leaves that a transaction visits before it unmaps their pages
)

// isMarkedDeleted reports whether the plain row with this key is marked as deleted. If the mark is corrupt, the row
// reappears.
func (p *packedTable) isMarkedDeleted(key []byte) bool {
	if p == nil || !p.defersDeletes {
		return false
	}

	mark, _ := p.get(key)
	return mark.entry.live() && mark.corruption == nil
}

// isMarkedDeleted reports whether a row is marked as deleted, given its key with the table's prefix. It reports false
// for the tree's own metadata, and if the table's marks cannot be read.
func (v *View) isMarkedDeleted(storedKey []byte) bool {
	table, _ := v.packed(tableOf(storedKey)) // a nil table has no marks
	return table.isMarkedDeleted(withoutTablePrefix(storedKey))
}

// hasDeleteMark reports whether the row with this key is marked as deleted, counting the transaction's own edits.
func (p *packedTx) hasDeleteMark(key []byte) bool {
	if buffered := p.buffer.get(key); buffered != nil {
		return buffered.live() // a tombstone means that the mark was removed
	}
	return p.isMarkedDeleted(key)
}

// removeOrMarkDeleted deletes a row of a table with DeferDeletes. It removes the row now if that is cheap, and
// otherwise marks it.
func (p *packedTx) removeOrMarkDeleted(storedKey []byte) error {
	key := withoutTablePrefix(storedKey)
	removed, err := p.reclaim(storedKey)
	if err != nil {
		return err
	}
	if removed || p.hasDeleteMark(key) {
		return nil
	}

	// A deletion mark is itself a row, with the same key and no value. Marks are stored and counted separately.
	p.incrementRowCount(key)
	buf := p.tx.buffers.alloc(entryHeaderLen + len(key))
	mark := appendEntry(buf[:0], kindValue, key, nil)
	p.buffer.add(edit{entry: mark})
	return nil
}

// reclaim tries to free the space of a deleted row. That rewrites the row's leaf page, so it does so only when it is
// worth the write. It then also frees the leaf's other rows that are marked as deleted.
//
// removed reports whether the row is gone, which is also the case if it did not exist.
func (p *packedTx) reclaim(storedKey []byte) (removed bool, err error) {
	cur, err := p.findLeaf(storedKey)
	if err != nil {
		return false, nil // leave a corrupt leaf alone
	}

	leaf := &cur.position().page
	_, alreadyDirty := p.tx.accountedPages[leaf.id]
	contents := p.inspectLeaf(leaf, storedKey)

	// A dirty leaf is rewritten anyway. For a clean one, decide whether to rewrite it.
	if !alreadyDirty {
		if !contents.hasKey {
			// At most the row's deletion mark is left, which is stored outside the leaf.
			err = p.removeRowAndMark(storedKey)
			return err == nil, err
		}

		// A forced sweep, which RemoveDeleted starts, frees space even if that means copying many live rows.
		worthRewriting := contents.mostlyDeleted || p.isForcedSweep()
		if !worthRewriting {
			return false, nil
		}

		// The first removal would add the leaf to Tx.DirtyPages, but an empty leaf is freed without a write.
		becomesEmpty := 1+len(contents.otherDeletedKeys) == leaf.count
		if becomesEmpty {
			p.tx.countLeafAsFreed(cur)
		}
	}

	if err := p.removeRowAndMark(storedKey); err != nil {
		return false, err
	}
	err = p.removeRowsAndMarks(contents.otherDeletedKeys)
	return err == nil, err
}

// isForcedSweep reports whether the transaction is one of Tree.forceSweep, which frees marked rows even from leaves
// that are mostly live.
func (p *packedTx) isForcedSweep() bool { return p.forcedSweepBytes > 0 }

// findLeaf returns a cursor at the leaf in which storedKey belongs. The next call reuses the cursor.
func (p *packedTx) findLeaf(storedKey []byte) (*cursor, error) {
	// Visited leaves count toward the process's resident memory, so release them periodically.
	p.visits++
	if p.visits%dropAfter == 0 {
		dropPages(p.tx.src.data)
	}

	if p.probe == nil {
		p.probe = &writeCursor{cur: cursor{src: &p.tx.src}}
	}
	err := p.probe.moveTo(storedKey)
	return &p.probe.cur, err
}

// removeRowsAndMarks removes the rows with these keys, and the entries that mark them as deleted.
func (p *packedTx) removeRowsAndMarks(storedKeys [][]byte) error {
	for _, storedKey := range storedKeys {
		if err := p.removeRowAndMark(storedKey); err != nil {
			return err
		}
	}
	return nil
}

// removeRowAndMark removes a plain row and its deletion mark. Neither has to exist.
func (p *packedTx) removeRowAndMark(storedKey []byte) error {
	if _, _, err := p.tx.removePlain(p.table, storedKey); err != nil {
		return err
	}
	p.unmark(withoutTablePrefix(storedKey))
	return nil
}

// leafContents describes a leaf page from which a row is being deleted.
type leafContents struct {
	hasKey           bool     // the row is in the leaf
	otherDeletedKeys [][]byte // stored keys of the other rows that are marked as deleted
	mostlyDeleted    bool     // all these rows outweigh the live ones by the factor minDeadToLiveRatio
}

// inspectLeaf finds the deleted rows in a leaf page: the one with deletedKey, and those of the same table that are
// already marked as deleted. It also reports whether they take far more space than the table's live rows in the leaf.
func (p *packedTx) inspectLeaf(leaf *page, deletedKey []byte) (contents leafContents) {
	var deadBytes, liveBytes int

	for i := range leaf.count {
		key := leaf.key(i)
		size := len(leaf.value(i))
		validKey := len(key) > p.groupLen // a key has the table's byte, and at least groupLen more

		switch {
		case bytes.Equal(key, deletedKey):
			contents.hasKey = true
			deadBytes += size
		case tableOf(key) != tableOf(deletedKey) || isSpacer(p.tx.tree.tables, key):
			continue // rows of other tables and padding are neither dead nor live
		case validKey && p.hasDeleteMark(withoutTablePrefix(key)):
			if contents.otherDeletedKeys == nil {
				contents.otherDeletedKeys = make([][]byte, 0, 4)
			}
			contents.otherDeletedKeys = append(contents.otherDeletedKeys, key)
			deadBytes += size
		default:
			liveBytes += size
		}
	}

	contents.mostlyDeleted = deadBytes >= minDeadToLiveRatio*liveBytes
	return contents
}

// unmark removes the deletion mark of key, if it has one.
func (p *packedTx) unmark(key []byte) {
	if !p.hasDeleteMark(key) {
		return
	}

	markLen := entryHeaderLen + len(key) // a mark is an entry without a value
	p.decrementRowCount(key)
	p.addTombstone(key, markLen)
}

// countLeafAsFreed notes that the cursor's leaf is about to lose all its rows. It will be freed rather than rewritten,
// so DirtyPages counts its parent instead.
func (x *Tx) countLeafAsFreed(cur *cursor) {
	// Listing the leaf now keeps later writes from adding it to x.dirtyPages.
	leafID := cur.position().page.id
	x.accountedPages[leafID] = struct{}{}

	parentID := cur.parentID()
	if _, known := x.accountedPages[parentID]; !known {
		x.accountedPages[parentID] = struct{}{}
		x.dirtyPages++
	}
}

// sweepMarks tries to free a few rows that are only marked as deleted, and reports whether it freed any. Successive
// calls take the marked rows in rotation. It runs inside Update, which holds Tree.writer.
//
// Normally, marked rows are freed when another row of their leaf page is deleted. But when bbolt splits or joins pages,
// it can form a leaf with no live row left to delete. Only a sweep frees such a leaf.
func (p *packedTx) sweepMarks() (removed bool, err error) {
	guard := p.src.beginGuardedRead() // a bad page can cause a panic
	defer guard.recoverAsCorruption(&err)

	markedKeys := p.nextMarkedKeys() // also advances sweepResumeKeys past these keys
	for _, storedKey := range markedKeys {
		key := withoutTablePrefix(storedKey)

		// Reclaiming an earlier row of the same leaf may have removed this one too.
		if !p.hasDeleteMark(key) {
			continue
		}

		// A sweep that RemoveDeleted has forced also rewrites leaves that are mostly live, so cap its writes.
		rewrittenBytes := p.tx.dirtyPages * p.src.pageSize
		if p.isForcedSweep() && rewrittenBytes >= p.forcedSweepBytes {
			p.tx.tree.sweepResumeKeys[p.table] = key // rewinds to the first key that was not handled
			break
		}

		reclaimed, err := p.reclaim(storedKey)
		if err != nil {
			return false, err
		}
		removed = removed || reclaimed
	}
	return removed, nil
}

// nextMarkedKeys returns the stored keys of the next few rows that are marked as deleted, for a sweep to free. It
// continues from the key in Tree.sweepResumeKeys, and saves there where it stopped.
func (p *packedTx) nextMarkedKeys() [][]byte {
	resumeKey := &p.tx.tree.sweepResumeKeys[p.table]
	ignoreCorruption := func(*CorruptError) {}
	scan, err := p.scan(*resumeKey, ignoreCorruption)
	*resumeKey = nil // start over next time, unless a limit stops the scan
	if err != nil {
		return nil // a read that needs these marks reports the error
	}

	// At its limit, the collector sets *resumeKey and stops the scan with ErrStop.
	marks := markCollector{table: p.table, maxMarks: sweptMarks, resumeKey: resumeKey}
	if p.isForcedSweep() {
		marks.maxMarks = forcedMarks
	}

	// A mark that was removed leaves a tombstone. Count those too, so that the scan stays short if there are many.
	scan.onDeleted = marks.visit
	_ = scan.yieldBefore(nil, marks.add) // whatever ends the scan, the keys collected so far are usable
	return marks.collectedKeys
}

// markCollector gathers a limited number of deletion marks from a scan of a table's runs.
type markCollector struct {
	table     int
	maxMarks  int
	resumeKey *[]byte // receives the key at which a limit stops the scan

	collectedKeys [][]byte // of the marked rows
	visited       int
}

// add collects the mark with this key, or returns ErrStop at a limit.
func (c *markCollector) add(key, _ []byte) error {
	if err := c.visit(key, 0); err != nil {
		return err
	}

	storedKey := slices.Concat([]byte{tablePrefix(c.table)}, key)
	c.collectedKeys = append(c.collectedKeys, storedKey)
	return nil
}

// visit counts one entry of a scan for deletion marks. Once c.add has collected enough marks, or too many entries were
// visited, it saves key for the next scan and returns ErrStop.
func (c *markCollector) visit(key []byte, _ int) error {
	// The scan also passes the tombstones of removed marks, so the number of entries visited is limited as well.
	const visitsPerMark = 64

	c.visited++
	if len(c.collectedKeys) < c.maxMarks && c.visited < visitsPerMark*c.maxMarks {
		return nil
	}

	*c.resumeKey = bytes.Clone(key)
	return ErrStop
}

// RemoveDeleted rewrites some leaves of each table with DeferDeletes in which the marked rows outnumber the live ones.
// It trades writes for space, and is meant for when the disk is idle. It writes nothing if no row can be removed.
func (t *Tree) RemoveDeleted() error {
	mostRowsMarked := func(marks, rows uint64) bool { return 2*marks > rows }
	_, err := t.removeDeleted(mostRowsMarked)
	return err
}

// RemoveAnyDeleted frees the space of some rows that are marked as deleted, however few of them there are. It is meant
// for a disk that is nearly full, and reports whether another call may remove more.
func (t *Tree) RemoveAnyDeleted() (more bool, err error) {
	hasMarks := func(marks, _ uint64) bool { return marks > 0 }
	return t.removeDeleted(hasMarks)
}

// removeDeleted frees the space of some rows that are only marked as deleted. It sweeps once in each table for which
// needsSweep returns true, given the number of marked rows and that of all rows. more reports whether any table was
// swept. It acquires t.merging and t.writer, so the caller must hold neither.
func (t *Tree) removeDeleted(needsSweep func(marks, rows uint64) bool) (more bool, err error) {
	t.merging.Lock()
	defer t.merging.Unlock()

	for table, spec := range t.tables {
		if !spec.DeferDeletes {
			continue
		}

		marks, rows, err := t.countMarks(table)
		if err != nil {
			return false, err
		}

		// Rows in corrupt leaves cannot be removed. After a full round without progress, give up until the number of
		// marks changes.
		futile := &t.futile[table]
		futile.resetIfChanged(marks)
		if !needsSweep(marks, rows) || futile.triedEveryMark() {
			continue
		}

		if err := t.sweepTable(table); err != nil {
			return false, err
		}
		more = true
	}
	return more, nil
}

// countMarks returns the number of deletion marks in a table, and that of its rows, including the marked ones.
func (t *Tree) countMarks(table int) (marks, rows uint64, err error) {
	err = t.View(func(view *View) error {
		// The file counts a table's rows under the table's prefix, and its marks under prefixCount plus that prefix.
		var marksErr, rowsErr error
		marks, marksErr = view.sumGroups(prefixCount, tablePrefix(table))
		rows, rowsErr = view.sumGroups(tablePrefix(table))
		if marksErr != nil {
			return marksErr
		}
		return rowsErr
	})
	return marks, rows, err
}

// sweepTable frees some of a table's rows that are marked as deleted. It counts the passes over the table that free
// nothing, so that removeDeleted can give up. The caller must hold t.merging.
func (t *Tree) sweepTable(table int) error {
	removed, reachedEnd, err := t.forceSweep(table, maxForcedSweepBytes)
	if errors.Is(err, syscall.ENOSPC) { // a single leaf may still fit, and frees pages for the next ones
		const smallestBudget = 1 // byte, which stops the sweep after one leaf
		removed, reachedEnd, err = t.forceSweep(table, smallestBudget)
	}

	futile := &t.futile[table]
	_, corrupt := errors.AsType[*CorruptError](err)
	endedWithoutProgress := reachedEnd && !removed
	if corrupt || endedWithoutProgress {
		futile.passesWithoutProgress++
	} else if removed && err == nil {
		futile.passesWithoutProgress = 0
	}
	return err
}

// futileSweeps ends the search for marks that cannot be removed, because their leaves are corrupt, until their number
// changes.
type futileSweeps struct {
	marks                 uint64
	passesWithoutProgress int // sweeps that reached the last mark since a row was removed
}

// resetIfChanged forgets the earlier sweeps if the table's number of marks has changed.
func (f *futileSweeps) resetIfChanged(marks uint64) {
	if f.marks != marks {
		*f = futileSweeps{marks: marks}
	}
}

// triedEveryMark reports whether a full round of sweeps has made no progress. A round may start anywhere, so it is full
// only when it has reached the table's end twice.
func (f *futileSweeps) triedEveryMark() bool { return f.passesWithoutProgress >= 2 }

// forceSweep removes the next rows that are marked as deleted, in one transaction that rewrites up to about maxBytes of
// leaves. reachedEnd reports whether it got to the last such row. It takes t.writer, and does not need t.merging.
func (t *Tree) forceSweep(table, maxBytes int) (removed, reachedEnd bool, err error) {
	err = t.Update(func(tx *Tx) error {
		marks, err := tx.packed(table)
		if marks != nil { // nil if the table was never written, or on an error, which is returned below
			marks.forcedSweepBytes = maxBytes // makes sweepMarks rewrite even mostly live leaves, up to this budget
			tx.mayJoinLeaves = true
			removed, err = marks.sweepMarks()
		}
		reachedEnd = t.sweepResumeKeys[table] == nil
		if err != nil {
			return err
		}

		if !removed {
			return ErrStop // roll back, because even an empty commit writes and syncs
		}
		return nil
	})

	return removed, reachedEnd, ignoreStop(err)
}

// joinLeaves makes the commit pack the leaves that lost rows, if Tx.mayJoinLeaves is set. bbolt joins such a leaf with
// its neighbor if it has less than FillPercent/2 pages, and splits the result into pages. Its usual threshold leaves a
// quarter of the space unused. A higher one overrides the spacers, so it is not used beside a huge row.
func (x *Tx) joinLeaves() {
	if x.mayJoinLeaves && x.src.largeBytes == 0 {
		x.bucket.FillPercent = 2 * joinedPages
	}
}

// sumGroups returns the total number of rows that the file records for the row groups whose keys begin with prefix.
func (v *View) sumGroups(prefix ...byte) (count uint64, err error) {
	guard := v.src.beginGuardedRead() // a bad page can cause a panic
	defer guard.recoverAsCorruption(&err)

	prefix = append([]byte{prefixGroup}, prefix...)
	if err := v.cur.seek(prefix); err != nil {
		return 0, err
	}

	for {
		key, stored, _ := v.cur.row()
		if !bytes.HasPrefix(key, prefix) {
			return count, nil
		}

		value, _, intact := verifyValue(key, stored)
		totals, ok := parseTotals(value)
		if !intact || !ok {
			return 0, v.cur.currentRowChecksumError()
		}
		count += totals.count

		if err := v.cur.next(); err != nil {
			return count, err
		}
	}
}

// parentID returns the page above the cursor's leaf, or the leaf if it is the root.
func (c *cursor) parentID() uint64 {
	parentLevel := max(c.depth-2, 0) // the leaf is at c.depth-1
	return c.path[parentLevel].page.id
}

// readAhead asks the kernel to read a row's pages in one piece, because bbolt has turned off the kernel's own
// read-ahead. During sequential lookups, it requests the row's whole leaf and the following ones instead. storedKey is
// the row's key with its table's prefix.
func (v *View) readAhead(storedKey []byte) (err error) {
	guard := v.src.beginGuardedRead() // a bad page can cause a panic
	defer guard.recoverAsCorruption(&err)

	cur := &v.cur
	if err := cur.descend(storedKey); err != nil {
		return err
	}

	leafIsRoot := cur.depth < 2
	if leafIsRoot || cur.position().page.id == v.lastLeaf {
		return nil
	}

	leaf := &cur.position().page
	parent := &cur.path[cur.depth-2] // the branch page above, and the leaf's index in it

	// Lookups are sequential if the previous one ended in the leaf just left of this one.
	sequential := parent.index > 0 && parent.page.child(parent.index-1) == v.lastLeaf
	v.lastLeaf = leaf.id

	if sequential {
		cur.prefetcher.prefetchNextLeaves(v.src, parent)
		v.src.prefetchOverflowPages(leaf) // a leaf can span pages, and the call above requests only the first
	} else if _, value, ok := cur.row(); ok {
		v.src.prefetchValue(leaf, value)
	}
	return nil
}

// prefetchOverflowPages requests all pages of leaf, if it has more than one.
func (s *source) prefetchOverflowPages(leaf *page) {
	if len(leaf.buf) > s.pageSize {
		pageCount := uint64(len(leaf.buf) / s.pageSize)
		s.prefetchPages(leaf.id, pageCount)
	}
}

// prefetchValue requests only the pages that value, a slice of leaf, occupies.
func (s *source) prefetchValue(leaf *page, value []byte) {
	start := cap(leaf.buf) - cap(value) // offset of the value in the leaf
	firstPage := leaf.id + uint64(start/s.pageSize)
	offsetInPage := start % s.pageSize
	pageCount := uint64((offsetInPage+len(value))/s.pageSize + 1)
	s.prefetchPages(firstPage, pageCount)
}

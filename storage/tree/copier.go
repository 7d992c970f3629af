package tree

import (
	"bytes"

	"go.etcd.io/bbolt"
)

// copyBatchBytes is how many bytes of rows a transaction of a copy writes.
const copyBatchBytes = 4 << 20

// passesOverRuns is how often a copy reads the sorted runs: copyPlain verifies them, and copyRuns merges them.
const passesOverRuns = 2

// copier writes the live rows of a view into an empty file. It first verifies all stored rows and copies the plain
// ones, and then merges each packed table into one run. Corrupt rows of packed tables are recorded as lost. Other
// corruption is an error. It starts its own write transactions on the destination, so none may be open there.
type copier struct {
	tree  *Tree
	view  *View
	dest  *Tree
	tally tally

	destManifests          map[byte]*manifest // of the copy, by the first byte of a table's stored keys
	unaccountedCorruptRows uint64             // corrupt rows that no group record of a packed table has accounted for yet
	firstCorrupt           *CorruptError      // the first corrupt row

	progress              func(done, total int64) error
	doneBytes, totalBytes int64
}

// copy writes the live rows of c.view to the empty tree c.dest. It first copies the plain rows, which bbolt stores one
// by one. Then, for each table that packs its small rows into sorted runs, it merges these into a single run.
func (c *copier) copy() error {
	c.totalBytes = usedSize(c.view.tx)
	c.tally.tables = c.view.tables
	packedTables, err := c.prepareManifests()
	if err != nil {
		return err
	}

	if err := c.copyPlain(); err != nil {
		return err
	}
	for _, table := range packedTables {
		if err := c.copyRuns(table); err != nil {
			return err
		}
	}

	if c.firstCorrupt != nil {
		c.tree.opts.Log.Error("the copy of the tree omits corrupt data: run qserver check", "err", c.firstCorrupt)
	}
	return nil
}

// prepareManifests returns the source's packed tables, which keep their rows in sorted runs as an LSM tree does. For
// each, it creates the manifest (the list of runs) that the copy starts with.
func (c *copier) prepareManifests() ([]*packedTable, error) {
	c.destManifests = make(map[byte]*manifest)

	var packedTables []*packedTable
	for table := range c.view.tables {
		packed, err := c.view.packed(table)
		if err != nil {
			return nil, err
		}
		if packed == nil {
			continue
		}
		packedTables = append(packedTables, packed)

		// The tally later checks that the copy has read everything, so tell it how long each run should be.
		c.tally.expectRuns(table, packed.manifest)

		// The copy starts with one empty run, and inherits the count of earlier losses to corruption.
		emptyRun := runInfo{id: baseRunID}
		c.destManifests[tablePrefix(table)] = &manifest{losses: packed.losses, runs: []runInfo{emptyRun}}
	}
	return packedTables, nil
}

// repeatUntilDone calls batch until it fails or has nothing left, and reports progress after each call.
func (c *copier) repeatUntilDone(batch func() (more bool, err error)) error {
	for {
		more, err := batch()
		c.tree.testHook("copied")
		if err != nil {
			return err
		}

		if c.progress != nil {
			doneBytes := min(c.doneBytes, c.totalBytes)
			if err := c.progress(doneBytes, c.totalBytes); err != nil {
				return err
			}
		}

		if !more {
			return nil
		}
	}
}

// copyPlain is the first pass of a copy. A table's rows are either plain (one bbolt value each) or packed (many in one
// value). This pass verifies every bbolt value, and copies the plain rows. It fails if what it finds differs from the
// counts and digests that the file records.
func (c *copier) copyPlain() error {
	cur := cursor{src: c.view.src}
	if err := cur.seekFirst(); err != nil {
		return err
	}

	err := c.repeatUntilDone(func() (more bool, err error) { return c.commitPlainBatch(&cur) })
	if err != nil {
		return err
	}

	// The batches leave out corrupt rows. A table that packs rows accounts for them in a stored loss counter, which
	// Check reports. Other tables have no such counter, so fail rather than let their rows vanish silently.
	if c.unaccountedCorruptRows > 0 {
		return c.firstCorrupt
	}

	const includePackedRows = false // only the second pass unpacks them
	if mismatches := c.tally.mismatches(includePackedRows); len(mismatches) > 0 {
		return &CorruptError{File: c.tree.path, Offset: -1, What: mismatches[0]}
	}
	return nil
}

// commitPlainBatch copies the next batch of plain (not packed) rows from cur to the destination, in one transaction.
// more reports whether cur has rows left.
func (c *copier) commitPlainBatch(cur *cursor) (more bool, err error) {
	// bbolt's own Update would keep its lock after a failed read of the destination, which could then not be closed.
	const writable = true
	tx, err := c.dest.begin(writable)
	if err != nil {
		return false, err
	}
	defer func() { _ = catchPanic(c.dest.path, "roll back", tx.Rollback) }() // does nothing after a commit

	copyRows := func() (err error) {
		rootBucket := tx.Cursor().Bucket()
		if more, err = c.copyPlainBatch(rootBucket, cur); err != nil {
			return err
		}
		return tx.Commit()
	}

	err = catchPanic(c.tree.path, "copy", func() error { return catchFaults(c.tree.path, c.view.src, copyRows) })
	return more, err
}

// copyPlainBatch verifies about copyBatchBytes of rows from cur, and writes the live plain ones to bucket. A plain row
// has a bbolt value of its own, instead of being packed with others. more reports whether cur has rows left.
func (c *copier) copyPlainBatch(bucket *bbolt.Bucket, cur *cursor) (more bool, err error) {
	bucket.FillPercent = 1 // the keys ascend, so pages need no room for inserts
	batchEnd := c.doneBytes + copyBatchBytes

	for {
		key, stored, ok := cur.row()
		if !ok {
			return false, nil
		}

		// A huge row is followed by spacers (padding rows). Keep them in its batch, because adding them later would
		// make bbolt write the huge row again.
		batchFull := c.doneBytes >= batchEnd
		if batchFull && !isSpacer(c.view.tables, key) {
			return true, nil
		}

		c.doneBytes += rowProgressBytes(key, stored)
		value, keep := c.verifyAndFilterRow(cur)
		if keep {
			if err := bucket.Put(key, value); err != nil {
				return false, err
			}
		}

		if err := cur.next(); err != nil {
			return true, err
		}
	}
}

// rowProgressBytes returns the bytes that a stored row adds to the progress of copyPlain.
func rowProgressBytes(key, stored []byte) int64 {
	size := int64(elementLen + len(key) + len(stored))
	if key[0] == prefixBlock {
		return size / passesOverRuns // copyRuns reads each block a second time, and counts the other half
	}
	return size
}

// verifyAndFilterRow checks the cursor's row, counts it, and returns the value to store in the copy. keep is false if
// the row is corrupt or deleted, or if a later pass of the copy rebuilds it.
func (c *copier) verifyAndFilterRow(cur *cursor) (toCopy []byte, keep bool) {
	key, checksummed, _ := cur.row()
	payload, sum, intact := verifyValue(key, checksummed)

	// Metadata that a later pass rebuilds may be corrupt without harm, so drop it before looking at intact.
	if isRebuiltMetadata(key) {
		return nil, false
	}

	// A spacer row is only padding, so even a corrupt one can be recreated.
	if isSpacer(c.view.tables, key) {
		zeros := make([]byte, len(payload))
		return withChecksum(key, zeros), true
	}

	wellFormed := false
	if intact {
		wellFormed = c.tally.addIfWellFormed(key, payload, sum) // counts the row, to detect missing ones later
	}
	if !wellFormed {
		if c.firstCorrupt == nil {
			c.firstCorrupt = cur.currentRowChecksumError()
		}
		c.countCorruptRow(key, checksummed, intact)
		return nil, false
	}

	toCopy = c.valueToCopy(key, checksummed) // nil if the row had to be counted, but is not copied
	return toCopy, toCopy != nil
}

// isRebuiltMetadata reports whether a row is a packed table's list of runs or one of its row counts. copyRuns writes
// new ones.
func isRebuiltMetadata(storedKey []byte) bool {
	return storedKey[0] == prefixManifest || bytes.HasPrefix(storedKey, []byte{prefixGroup, prefixCount})
}

// countCorruptRow notes a row that fails its checksum or is malformed, so that the copy can later explain why a row is
// missing (see adjustedGroupRecord). A block, which packs many small rows into one value, does not count as missing if
// copyRuns can salvage rows from it.
func (c *copier) countCorruptRow(key, stored []byte, checksumMatches bool) {
	// Salvage applies only to a block that fails its checksum, not to one that was written malformed.
	_, _, keyTrusted := openBlock(key, stored)
	salvageable := keyTrusted && !checksumMatches
	if !salvageable {
		c.unaccountedCorruptRows++
		return
	}

	// Count the block as found, with the checksum that it had before the corruption. Otherwise copyPlain would fail
	// when it compares the rows found with the totals that the file records.
	value, sum := splitChecksum(stored)
	runTotals := c.tally.group(key[:runPrefixLen])
	originalSum := originalChecksum(key, value, sum)
	runTotals.found.add(rowHash(originalSum, len(value)))
}

// valueToCopy returns what the copy stores for an intact row, or nil to leave the row out.
func (c *copier) valueToCopy(key, stored []byte) []byte {
	// A key's first byte is its kind. A prefixGroup row holds the totals of the rows that begin with the rest of
	// its key.
	isBlock := key[0] == prefixBlock
	isBlockTotals := bytes.HasPrefix(key, []byte{prefixGroup, prefixBlock})
	isPackedTableTotals := key[0] == prefixGroup && c.destManifests[key[1]] != nil

	switch {
	case isBlock || isBlockTotals:
		return nil // copyRuns packs the rows into new blocks
	case isPackedTableTotals:
		// The row holds totals of a packed table, which must not include the rows that were left out.
		return c.adjustedGroupRecord(key)
	case c.view.isMarkedDeleted(key):
		// The row is marked as deleted. Leave it out, and let adjustedGroupRecord subtract it from its group.
		groupPrefixLen := 1 + c.view.tables[tableOf(key)].GroupLen // with the table's byte
		group := c.tally.group(key[:groupPrefixLen])
		value, sum := splitChecksum(stored)
		group.markedDeleted.add(rowHash(sum, len(value)))
		return nil
	}
	return stored
}

// adjustedGroupRecord returns the row count and digest to store in the copy for one group of rows. They must not
// include the corrupt and deleted rows that the copy leaves out, or it would seem to be missing rows. The result is nil
// if no row is left. key is prefixGroup followed by the prefix that the group's keys share.
func (c *copier) adjustedGroupRecord(key []byte) []byte {
	groupPrefix := key[1:]
	tableByte := groupPrefix[0]
	group := c.tally.group(groupPrefix)

	// prefixGroup sorts last, so all the group's rows have been counted by now. A corrupt row's key cannot be trusted
	// to name its group. If this group is two rows short, assume that two of the corrupt rows were its own.
	missing := group.recorded.count - group.found.count
	if missing > 0 && missing <= c.unaccountedCorruptRows {
		c.unaccountedCorruptRows -= missing
		c.destManifests[tableByte].losses += missing
		group.recorded = group.found
	}

	copied := groupTotals{
		count:  group.recorded.count - group.markedDeleted.count,
		digest: group.recorded.digest - group.markedDeleted.digest,
	}
	if copied.count == 0 {
		return nil
	}
	return withChecksum(key, copied.append(nil))
}

// withChecksum returns a newly allocated stored value: the checksum followed by value.
func withChecksum(key, value []byte) []byte {
	stored := make([]byte, checksumLen+len(value))
	encodeValue(stored, key, value)
	return stored
}

// copyRuns merges a table's runs, which are sorted lists of rows as in an LSM tree, into a single run in the copy. It
// leaves out deleted rows, and commits one transaction per batch.
func (c *copier) copyRuns(from *packedTable) (err error) {
	guard := from.src.beginGuardedRead() // a bad page can cause a panic
	defer guard.recoverAsCorruption(&err)

	// The manifest is the table's metadata. It records in how many places corruption has destroyed rows.
	destManifest := c.destManifests[tablePrefix(from.table)]
	countLoss := func(*CorruptError) error {
		destManifest.losses++
		return nil
	}

	scan := new(packedScan)
	if err := scan.startWithLossHandler(from, nil, countLoss); err != nil { // nil starts at the first key
		return err
	}

	// Each transaction opens the destination table again. They share destManifest, which tracks the growing run.
	copyBatch := func(tx *Tx) error {
		destTable := tx.view.newPackedTable(from.table, destManifest)
		tableWriter := tx.newPackedTx(destTable)
		return c.copyRunBatch(tableWriter, scan)
	}

	return c.repeatUntilDone(func() (more bool, err error) {
		err = c.dest.Update(copyBatch)
		return scan.hasMore(), err
	})
}

// copyRunBatch copies the live rows among the next copyBatchBytes of scan. dest is the writer for a table in the copy.
// The rows are appended to that table's only run (sorted list of rows), which has the index baseRun.
func (c *copier) copyRunBatch(dest *packedTx, scan *packedScan) error {
	dest.manifestChanged = true // makes the commit store the run's new size
	writer := dest.newRunWriter(baseRun)

	// c.doneBytes measures the whole copy's progress, in which these bytes count only in part: they are read twice.
	batchEnd := c.doneBytes + progressFor(copyBatchBytes)
	for c.doneBytes < batchEnd && scan.hasMore() {
		entry := scan.current().entry
		if dest.isLiveRow(entry) {
			if err := writer.write(entry); err != nil {
				return err
			}
			if dest.keepsCounts() {
				dest.incrementRowCount(entry.key())
			}
		}

		bytesRead, err := scan.skipKey() // moves past entry and all older versions of its key
		if err != nil {
			return err
		}
		c.doneBytes += progressFor(bytesRead)
	}

	return writer.flush()
}

// progressFor returns how much reading this many bytes of sorted runs adds to a copy's progress. A copy reads the runs
// in more than one pass, so each pass counts only its share.
func progressFor(runBytes int) int64 { return int64(runBytes / passesOverRuns) }

// isLiveRow reports whether an entry of the table's runs is a row, as opposed to a tombstone or a deletion mark.
func (p *packedTable) isLiveRow(e entry) bool { return e.live() && p.hasRowsInRuns() }

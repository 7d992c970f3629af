package tree

import (
	"bytes"
	"cmp"

	"go.etcd.io/bbolt"
)

// copyBatchBytes is how many bytes of rows a transaction of a copy writes.
const copyBatchBytes = 4 << 20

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
	packed, err := c.prepareManifests()
	if err != nil {
		return err
	}

	if err := c.copyPlain(); err != nil {
		return err
	}
	for _, p := range packed {
		if err := c.copyRuns(p); err != nil {
			return err
		}
	}

	if c.firstCorrupt != nil {
		c.tree.opts.Log.Error("the copy of the tree omits corrupt data: run qserver check", "err", c.firstCorrupt)
	}
	return nil
}

// prepareManifests fills c.manifests, and returns the view's packed tables.
func (c *copier) prepareManifests() ([]*packedTable, error) {
	c.destManifests = make(map[byte]*manifest)

	// A manifest lists a packed table's runs. The old one tells the tally how many blocks to expect. The new one starts
	// with one empty run, and inherits the count of earlier losses to corruption.
	var packed []*packedTable
	for table := range c.view.tables {
		p, err := c.view.packed(table)
		if err != nil {
			return nil, err
		}
		if p != nil {
			packed = append(packed, p)
			encodedManifest := p.appendEncoded(nil)
			c.tally.addManifest(manifestKey(table), encodedManifest)
			c.destManifests[byte(prefixTable+table)] = &manifest{losses: p.losses, runs: []runInfo{{}}}
		}
	}
	return packed, nil
}

// runBatches calls batch until it fails or has nothing left, and reports progress after each call.
func (c *copier) runBatches(batch func() (more bool, err error)) (err error) {
	for more := true; more && err == nil; {
		more, err = batch()
		c.tree.testHook("copied")
		if err == nil && c.progress != nil {
			err = c.progress(min(c.doneBytes, c.totalBytes), c.totalBytes)
		}
	}
	return err
}

// copyPlain is the first pass of a copy. It verifies every stored row, and copies those that are not packed into sorted
// runs. It fails if the rows found differ from the counts and digests that the file records.
func (c *copier) copyPlain() error {
	cur := cursor{src: c.view.src}
	if err := cur.descend(nil); err != nil {
		return err
	}

	err := c.runBatches(func() (more bool, err error) { return c.commitPlainBatch(&cur) })
	if err != nil {
		return err
	}

	// A packed table can record its corrupt rows as lost, and those are already deducted from c.skipped. Any other
	// corrupt row fails the copy.
	if c.unaccountedCorruptRows > 0 {
		return c.firstCorrupt
	}

	// This pass has counted the runs' blocks, but not the rows inside them.
	const packedRowsCounted = false
	if mismatches := c.tally.mismatches(packedRowsCounted); len(mismatches) > 0 {
		return &CorruptError{File: c.tree.path, Offset: -1, What: mismatches[0]}
	}
	return nil
}

// commitPlainBatch runs copyPlainBatch in a transaction of the copy.
func (c *copier) commitPlainBatch(cur *cursor) (more bool, err error) {
	copyRows := func(tx *bbolt.Tx) (err error) {
		more, err = c.copyPlainBatch(tx.Cursor().Bucket(), cur)
		return err
	}
	err = catchPanic(c.tree.path, "copy", func() error { return c.dest.handle.db.Update(copyRows) })
	return more, err
}

// copyPlainBatch reads about copyBatchBytes bytes of rows from cur, and writes those that belong in the copy to bucket. more
// reports whether cur has rows left.
func (c *copier) copyPlainBatch(bucket *bbolt.Bucket, cur *cursor) (more bool, err error) {
	bucket.FillPercent = 1 // the keys ascend, so pages need no room for inserts
	batchEnd := c.doneBytes + copyBatchBytes
	for {
		key, stored, ok := cur.row()
		if !ok {
			return false, nil
		}

		// Spacers are padding rows that keep other rows out of a huge row's leaf. Never end a batch before one, or the
		// next batch would rewrite the huge row.
		if c.doneBytes >= batchEnd && !isSpacer(c.view.tables, key) {
			return true, nil
		}

		c.doneBytes += plainPassProgress(key, stored)
		toCopy := c.verifyAndFilterRow(cur)
		if toCopy != nil {
			if err := bucket.Put(key, toCopy); err != nil {
				return false, err
			}
		}
		if err := cur.next(); err != nil {
			return true, err
		}
	}
}

// plainPassProgress returns the bytes that a stored row adds to the progress of copyPlain.
func plainPassProgress(key, stored []byte) int64 {
	size := int64(elementLen + len(key) + len(stored))
	if key[0] == prefixBlock {
		return size / 2 // copyRuns reads each block a second time, and counts the other half
	}
	return size
}

// verifyAndFilterRow checks the cursor's row and adds it to c.tally. It returns the value to store in the copy, or nil if the
// row is left out because it is corrupt, is deleted, or will be rebuilt by copyRuns.
func (c *copier) verifyAndFilterRow(cur *cursor) []byte {
	key, stored, _ := cur.row()
	value, sum, intact := verifyValue(key, stored)
	switch {
	case key[0] == prefixManifest || bytes.HasPrefix(key, []byte{prefixGroup, prefixCount}):
		// copyRuns writes new manifests and row counts.
		return nil
	case isSpacer(c.view.tables, key):
		// A spacer is only padding, so even a corrupt one can be recreated.
		return withChecksum(key, make([]byte, len(value)))
	}

	if !intact || !c.tally.add(key, value, sum) {
		c.firstCorrupt = cmp.Or(c.firstCorrupt, cur.checksumError(cur.leaf().index))
		c.countCorruptRow(key, stored, intact)
		return nil
	}
	return c.valueToCopy(key, stored)
}

// countCorruptRow counts a row as skipped, unless it is a block of packed rows that copyRuns can salvage.
func (c *copier) countCorruptRow(key, stored []byte, checksumMatches bool) {
	if _, _, salvaged := openBlock(key, stored); !salvaged || checksumMatches {
		c.unaccountedCorruptRows++
		return
	}

	// Count the block as it was written, so that its run's totals still match.
	value, sum := splitChecksum(stored)
	run := c.tally.group(key[:runPrefixLen])
	originalSum := originalChecksum(key, value, sum)
	run.rows.add(rowHash(originalSum, len(value)))
}

// valueToCopy returns what the copy stores for an intact, tallied row, or nil to leave the row out.
func (c *copier) valueToCopy(key, stored []byte) []byte {
	switch {
	case key[0] == prefixBlock || bytes.HasPrefix(key, []byte{prefixGroup, prefixBlock}):
		// Blocks and their records are only tallied here, because copyRuns builds new ones.
		return nil
	case key[0] == prefixGroup && c.destManifests[key[1]] != nil:
		// The row holds totals of a packed table, which must not include the rows that were left out.
		return c.adjustedGroupRecord(key)
	case c.view.isMarkedDeleted(key):
		// The row is marked as deleted. Leave it out, and let adjustedGroupRecord subtract it from its group.
		groupLen := c.view.tables[key[0]-prefixTable].GroupLen
		group := c.tally.group(key[:1+groupLen])
		value, sum := splitChecksum(stored)
		group.hidden.add(rowHash(sum, len(value)))
		return nil
	}
	return stored
}

// adjustedGroupRecord returns the record for a group of plain rows in a packed table, without the rows that were
// skipped. Only the records tell which groups these belong to, because their keys may be corrupt.
func (c *copier) adjustedGroupRecord(key []byte) []byte {
	g := c.tally.group(key[1:])
	if missing := g.record.count - g.rows.count; missing > 0 && missing <= c.unaccountedCorruptRows {
		c.unaccountedCorruptRows -= missing
		c.destManifests[key[1]].losses += missing
		g.record = g.rows
	}
	copied := groupTotals{g.record.count - g.hidden.count, g.record.digest - g.hidden.digest}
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

// copyRuns writes the live entries of a table as its base run, with a new manifest and new records.
func (c *copier) copyRuns(from *packedTable) (err error) {
	defer from.src.recoverAsCorruption(&err, from.src.beginRead())
	m := c.destManifests[byte(prefixTable+from.table)]
	scan := new(packedScan)
	countLoss := func(*CorruptError) error {
		m.losses++
		return nil
	}
	if err := scan.start(from, nil, countLoss); err != nil {
		return err
	}
	return c.runBatches(func() (bool, error) {
		err := c.dest.Update(func(x *Tx) error {
			return c.copyRunBatch(x.newPackedTx(x.view.newPackedTable(from.table, m)), scan)
		})
		return len(scan.heads) > 0, err
	})
}

// copyRunBatch appends the next batch of live rows from scan to the only run of p, a table in the copy. If the table
// defers deletes, its entries merely mark rows as deleted. They are omitted, because those rows were not copied.
//
// Blocks are read twice, by copyPlainBatch and here, so each pass adds half of their size to the progress, c.done.
func (c *copier) copyRunBatch(p *packedTx, scan *packedScan) error {
	p.changed = true // makes the commit store the manifest
	w := p.newRunWriter(baseRun)
	batchEnd := c.doneBytes + copyBatchBytes/2

	for c.doneBytes < batchEnd && len(scan.heads) > 0 {
		e := scan.heads[0].entry // the newest version of the lowest key
		if e.live() && !p.defersDeletes {
			if err := w.write(e); err != nil {
				return err
			}
			if p.keepsCounts() {
				group := p.countDelta(e.key())
				group.count++
			}
		}

		size, err := scan.skipKey()
		if err != nil {
			return err
		}
		c.doneBytes += int64(size / 2)
	}
	return w.flush()
}

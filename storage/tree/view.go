package tree

import (
	"bytes"
	"errors"
	"fmt"

	"go.etcd.io/bbolt"
)

// View is a read transaction: a snapshot of the tree that later updates do not affect. Only the goroutine that runs the
// callback of Tree.View may use it, and only until the callback returns. It needs no lock.
type View struct {
	tables       []TableSpec
	tx           *bbolt.Tx
	src          *source
	cur          cursor // of Get and Count
	storedKey    []byte
	packedTables map[int]*packedTable // by table, loaded on first use

	rangesToCompact *deletedRanges // may be nil
	lastLeaf        uint64         // see readAhead
}

func newView(tables []TableSpec, src *source) *View {
	return &View{tables: tables, src: src, cur: cursor{src: src}}
}

// View runs fn on the state after the last Update and returns its error. Readers don't wait for the writer, but pages
// that a long View can see are not reused: the file grows meanwhile. fn must not call Update, Shrink or Close.
//
// A failed read of the file ends fn with a panic, which View returns as an error that wraps syscall.EIO. fn must
// therefore release with defer whatever it acquires.
func (t *Tree) View(fn func(*View) error) (err error) {
	const writable = false
	tx, err := t.begin(writable)
	if err != nil {
		return err
	}

	view := newView(t.tables, new(source))
	view.tx = tx
	view.rangesToCompact = &t.rangesToCompact
	defer func() {
		view.src.data = nil // later reads return ErrClosed
		_ = tx.Rollback()
	}()

	// The view reads the memory-mapped file through src, so a disk error appears as a memory fault.
	return catchFaults(t.path, view.src, func() error {
		*view.src = sourceOf(t.path, tx)
		return fn(view)
	})
}

// Try runs fn, which reads from v, and returns its error. A failed read of the file ends only fn, with an error that
// wraps syscall.EIO, and v stays usable.
func (v *View) Try(fn func() error) error {
	inCallback := v.src.inCallback
	err := catchFaults(v.src.file, v.src, fn)
	if err != nil { // forget the state of the interrupted read
		v.src.inCallback = inCallback
		v.cur = cursor{src: v.src}
		v.packedTables = nil
	}
	return err
}

// isClosed reports whether the transaction has ended.
func (v *View) isClosed() bool { return v.src.data == nil }

// Get returns the value of a row, which is valid during the transaction and must not be modified. Get verifies the
// pages that it reads, so corruption produces a *CorruptError instead of a missing row.
func (v *View) Get(table int, key []byte) (value []byte, found bool, err error) {
	v.storedKey, err = appendKey(v.storedKey[:0], v.tables, table, key)
	if err != nil {
		return nil, false, err
	}

	packed, err := v.packed(table)
	if err != nil {
		return nil, false, err
	}

	switch {
	case packed == nil:
		return v.getRaw(v.storedKey)
	case packed.defersDeletes:
		return v.getUnlessMarkedDeleted(packed, v.storedKey)
	default:
		return v.getFromRunsOrPlain(packed, key)
	}
}

// getUnlessMarkedDeleted returns a row's value. A row that is still stored but listed in marks counts as absent.
func (v *View) getUnlessMarkedDeleted(marks *packedTable, storedKey []byte) (value []byte, found bool, err error) {
	if marks.isMarkedDeleted(withoutTablePrefix(storedKey)) {
		return nil, false, nil
	}

	if err := v.readAhead(storedKey); err != nil {
		return nil, false, err
	}
	return v.getRaw(storedKey)
}

// getFromRunsOrPlain looks for a row in the table's sorted runs, which hold the small rows, and then as a plain bbolt
// row. v.storedKey must be key with the table's prefix.
func (v *View) getFromRunsOrPlain(packed *packedTable, key []byte) (value []byte, found bool, err error) {
	inRuns, pageErr := packed.get(key)
	if inRuns.entry.live() && inRuns.corruption == nil {
		return inRuns.entry.value(), true, nil
	}

	// The row may be stored plain. If it is, corruption in the runs does not matter.
	if packed.hasPlainRows {
		value, found, err = v.getRaw(v.storedKey)
		if found || err != nil {
			return value, found, err
		}
	}

	// The row is in neither place. That is an error only if corruption in the runs may be hiding it.
	if pageErr != nil {
		return nil, false, pageErr
	}
	return nil, false, inRuns.corruption
}

// getRaw looks up one bbolt key, and returns its value after verifying and removing the checksum. Unlike Get, it does
// not find rows that are packed into a shared value, and does not hide rows that are marked as deleted.
func (v *View) getRaw(storedKey []byte) (value []byte, found bool, err error) {
	if v.isClosed() {
		return nil, false, ErrClosed
	}

	guard := v.src.beginGuardedRead() // a bad page can cause a panic
	defer guard.recoverAsCorruption(&err)

	if err := v.cur.descend(storedKey); err != nil {
		return nil, false, err
	}

	key, storedValue, ok := v.cur.row()
	if !ok || !bytes.Equal(key, storedKey) {
		// Corruption in an adjacent row or page can make a key look absent. Both checks return nil for a true miss.
		rowsErr := v.cur.verifyAdjacentRows(storedKey)
		pagesErr := v.cur.verifySiblings()
		return nil, false, errors.Join(rowsErr, pagesErr)
	}

	value, _, intact := verifyValue(key, storedValue)
	if !intact {
		return nil, false, v.cur.currentRowChecksumError()
	}
	return value, true, nil
}

// Scan calls fn, in key order, for each row of the table in the range [from, to). A nil bound is open. The slices are
// valid during the transaction and must not be modified. Scan stops at fn's first error and returns it, or nil for
// ErrStop. It stops at corruption with a *CorruptError.
func (v *View) Scan(table int, from, to []byte, fn func(key, value []byte) error) error {
	return v.ScanIntact(table, from, to, fn, nil)
}

// ScanIntact calls fn for each intact row of the table in [from, to), as Scan does. Instead of stopping at a corrupt
// row or page, it passes the error to onCorrupt and continues. If onCorrupt is nil, corruption is an error.
func (v *View) ScanIntact(table int, from, to []byte, fn func(key, value []byte) error,
	onCorrupt func(*CorruptError)) (err error) {
	return v.ScanWithDeleted(table, from, to, fn, nil, onCorrupt)
}

// ScanWithDeleted calls fn, in key order, for each row of the table in the range [from, to). A nil bound is open. It
// stops at fn's first error and returns it, or nil for ErrStop.
//
// deleted, unless nil, is called for each tombstone that the scan skips, with the bytes read for it. By returning
// ErrStop from there, a caller can bound the time of a scan. onCorrupt is called for each corrupt row or page, which is
// then skipped. If it is nil, corruption is an error.
func (v *View) ScanWithDeleted(table int, from, to []byte, fn func(key, value []byte) error,
	deleted func(key []byte, size int) error, onCorrupt func(*CorruptError)) (err error) {
	packed, err := v.packed(table) // nil unless the table stores many small rows per bbolt value
	if err != nil {
		return err
	}

	// scan carries the callbacks for any kind of table. For packed rows, yieldRange also fills scan.cursors.
	scan := &packedScan{onDeleted: deleted}
	sawCorruption := false
	if onCorrupt != nil {
		scan.onCorrupt = func(corruption *CorruptError) {
			sawCorruption = true
			onCorrupt(corruption)
		}
	}

	// Once the scan is over, keep its cursors to speed up the next one. Cursors that have met corruption are dropped,
	// because they would not report it a second time.
	if v.canReuseCursors(packed) {
		defer func() {
			if err == nil && !sawCorruption {
				packed.idleCursors = scan.cursors
			}
		}()
	}

	return v.yieldRange(table, packed, scan, from, to, fn)
}

// canReuseCursors reports whether a scan may leave its cursors to the next one. That requires a read transaction, in
// which the table's list of runs cannot change. packed may be nil.
func (v *View) canReuseCursors(packed *packedTable) bool {
	return packed.hasRowsInRuns() && !v.src.writing
}

// yieldRange calls fn, in key order, for a table's rows in [from, to), until fn returns ErrStop or fails.
//
// A row is either plain, with a bbolt value of its own, or packed with others into a sorted run. runs is nil if the
// table has none. scan is an empty iterator that carries the caller's callbacks.
func (v *View) yieldRange(table int, runs *packedTable, scan *packedScan, from, to []byte,
	fn func(key, value []byte) error) (err error) {
	guard := v.src.beginGuardedRead() // a bad page can cause a panic
	defer guard.recoverAsCorruption(&err)

	// Point scan at the packed rows. If there are none, it stays empty.
	if runs.hasRowsInRuns() {
		if err := scan.start(runs, from); err != nil {
			return err
		}
	}

	// If the scan turns out to skip mostly deleted rows, schedule their removal, so that later scans are faster.
	defer v.rangesToCompact.addIfMostlyTombstones(table, scan)

	// A panic in fn is not corruption, so exempt fn from the guard.
	yield := func(key, value []byte) error { return v.callUnguarded(fn, key, value) }

	if runs.holdsAllRows() {
		return ignoreStop(scan.yieldBefore(to, yield))
	}
	return ignoreStop(v.scanMerged(table, runs, scan, from, to, yield))
}

// callUnguarded passes a row to fn, the callback of a scan, and lets a panic in fn propagate past any readGuard. It
// returns ErrClosed if the transaction has ended meanwhile.
func (v *View) callUnguarded(fn func(key, value []byte) error, key, value []byte) error {
	v.src.inCallback = true
	err := fn(key, value)
	v.src.inCallback = false

	if err != nil {
		return err
	}
	if v.isClosed() {
		return ErrClosed
	}
	return nil
}

// scanMerged calls yield, in key order, for a table's rows in [from, to). It merges two sorted sources. Plain rows are
// stored one to a bbolt value, and are read here. Packed rows are stored many to a value, and come from packedRows.
// deleteMarks, which may be nil, tells which plain rows are deleted.
func (v *View) scanMerged(table int, deleteMarks *packedTable, packedRows *packedScan, from, to []byte,
	yield func(key, value []byte) error) error {
	storedFrom, storedTo := scanRange(table, from, to) // in the file, keys begin with their table's prefix
	plainRows := cursor{src: v.src, onCorrupt: packedRows.onCorrupt}
	if err := plainRows.seek(storedFrom); err != nil {
		return err
	}

	storedKey, storedValue, hasRow := plainRows.row()
	for hasRow && bytes.Compare(storedKey, storedTo) < 0 {
		if !v.isSpacerOrDeleted(table, deleteMarks, storedKey) { // a spacer is padding
			key := withoutTablePrefix(storedKey)
			if err := packedRows.yieldBefore(key, yield); err != nil {
				return err
			}
			if err := plainRows.verifyAndYield(storedKey, storedValue, yield); err != nil {
				return err
			}
		}

		if err := plainRows.next(); err != nil {
			return err
		}
		storedKey, storedValue, hasRow = plainRows.row()
	}

	// Yield the packed rows that follow the last plain one.
	if err := packedRows.yieldBefore(to, yield); err != nil {
		return err
	}
	if !hasRow {
		return nil
	}

	// The loop stopped at a key beyond the range. Check that this key is not just corrupt.
	return plainRows.checkScanEnd(tablePrefix(table), storedTo)
}

// verifyAndYield passes the cursor's row, given in its stored form, to yield. A row that fails its checksum is reported
// to c.onCorrupt instead, or is an error if that is nil.
func (c *cursor) verifyAndYield(storedKey, storedValue []byte, yield func(key, value []byte) error) error {
	key := withoutTablePrefix(storedKey)
	value, _, intact := verifyValue(storedKey, storedValue)
	if intact {
		return yield(key, value)
	}

	corruption := c.currentRowChecksumError()
	corruption.Key = bytes.Clone(key)
	if c.onCorrupt == nil {
		return corruption
	}

	c.onCorrupt(corruption)
	return nil
}

// isSpacerOrDeleted reports whether a scan must skip a plain row, because it is a spacer (padding) or marked as
// deleted. deleteMarks is nil if the table is not packed.
func (v *View) isSpacerOrDeleted(table int, deleteMarks *packedTable, storedKey []byte) bool {
	if isSpacer(v.tables, storedKey) {
		return true
	}
	if len(storedKey) <= v.tables[table].GroupLen {
		return false // too short for a valid key, so it cannot be looked up
	}

	return deleteMarks.isMarkedDeleted(withoutTablePrefix(storedKey))
}

// checkScanEnd returns an error if a corrupt key may have ended a scan early. For example, a scan up to "m" stops at a
// key "c" that was corrupted to "x", and would silently miss the rows after it.
//
// The cursor must be at the row that stopped the scan, whose key is at or after end. tableByte is the first byte of the
// scanned keys.
func (c *cursor) checkScanEnd(tableByte byte, end []byte) error {
	key, stored, _ := c.row()
	mayBeInRange := false
	if len(stored) <= maxVerifiedNeighborBytes { // a larger row is too costly to verify
		if _, _, intact := verifyValue(key, stored); intact {
			return c.checkWithinLeaf(key) // the key is right, but the row could be in the wrong page
		}

		// The row is corrupt, so its true key is unknown. Fail if it may be from the scanned table, unless the caller
		// has chosen to skip corrupt rows.
		mayBeInRange = c.onCorrupt == nil && mayBelongTo(tableByte, key, stored)
	}

	// Verified or not, the key must be corrupt if the next leaf begins inside the scanned range.
	corruption := c.currentRowChecksumError() // before the next call moves the cursor
	if mayBeInRange || c.nextLeafStartsBefore(end) {
		return corruption
	}
	return nil
}

// Count returns the number of rows whose keys begin with prefix, which must have the table's GroupLen bytes. It reads
// only the counts that the file stores for that prefix, and returns a *CorruptError if they are corrupt.
func (v *View) Count(table int, prefix []byte) (count uint64, err error) {
	groups, err := rowCountGroups(v.tables, table, prefix)
	if err != nil {
		return 0, err
	}

	// Rows that are stored singly and rows that are packed together are counted as separate groups.
	for _, group := range groups {
		v.storedKey = append(v.storedKey[:0], prefixGroup)
		v.storedKey = append(v.storedKey, group...)
		value, found, err := v.getRaw(v.storedKey)
		if err != nil {
			return 0, err
		}

		totals, wellFormed := parseTotals(value)
		if found && !wellFormed {
			return 0, v.cur.currentRowChecksumError()
		}
		count += totals.count
	}
	return count, nil
}

// rowCountGroups returns the keys of the stored counters that add up to the number of a table's rows with prefix. One
// counts the rows that are stored singly. A Packable table has a second one for rows that are packed together.
func rowCountGroups(tables []TableSpec, table int, prefix []byte) ([][]byte, error) {
	// The two keys are the same, except that the one for packed rows begins with the extra byte prefixCount.
	packedKey, err := appendKey([]byte{prefixCount}, tables, table, prefix)
	if err != nil {
		return nil, err
	}
	plainKey := packedKey[1:] // without prefixCount

	spec := tables[table]
	switch {
	case len(prefix) != spec.GroupLen:
		return nil, fmt.Errorf("table %s: a group of %d bytes; its groups have %d",
			spec.Name, len(prefix), spec.GroupLen)
	case !spec.Packable:
		return [][]byte{plainKey}, nil
	case spec.DeferDeletes:
		return nil, fmt.Errorf("table %s: a table that defers deletes keeps no row count", spec.Name)
	case spec.GroupLen == 0:
		return nil, fmt.Errorf("table %s: a packable table without groups keeps no row count", spec.Name)
	}
	return [][]byte{plainKey, packedKey}, nil
}

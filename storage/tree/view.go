package tree

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"runtime/debug"
	"unsafe"

	"go.etcd.io/bbolt"
)

// View is a read transaction: a snapshot of the tree that later updates do not affect. Only the goroutine that runs the
// callback of Tree.View may use it, and only until the callback returns. It needs no lock.
type View struct {
	tables []TableSpec
	tx     *bbolt.Tx
	src    *source
	cur    cursor // of Get and Count
	key    []byte
	runs   map[int]*packedTable // by table, loaded on first use

	rangesToCompact *deletedRanges // may be nil
	lastLeaf        uint64         // see readAhead
}

func newView(tables []TableSpec, src *source) *View {
	return &View{tables: tables, src: src, cur: cursor{src: src}}
}

// View runs fn on the state after the last Update and returns its error. Readers don't wait for the writer, but pages
// that a long View can see are not reused: the file grows meanwhile. fn must not call Update, Shrink or Close.
func (t *Tree) View(fn func(*View) error) (err error) {
	tx, err := t.begin(false)
	if err != nil {
		return err
	}
	v := newView(t.tables, new(source))
	v.tx = tx
	v.rangesToCompact = &t.rangesToCompact
	defer func() {
		v.src.data = nil
		_ = tx.Rollback()
	}()
	return catchFaults(t.path, v.src, func() error {
		*v.src = sourceOf(t.path, tx)
		return fn(v)
	})
}

// catchFaults runs f and turns a memory fault in src's mapping into a *CorruptError. A truncated file or an unreadable
// sector causes such a fault. All other panics propagate.
func catchFaults(file string, src *source, f func() error) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		switch r := recover().(type) {
		case nil:
		case interface{ Addr() uintptr }:
			base := uintptr(unsafe.Pointer(unsafe.SliceData(src.data)))
			if r.Addr() < base || r.Addr()-base >= uintptr(len(src.data)) {
				panic(r)
			}
			err = src.corruptError(uint64(r.Addr()-base)/uint64(src.pageSize), "a page can't be read")
		default:
			panic(r)
		}
	}()
	return f()
}

// Get returns the value of a row, which is valid during the transaction and must not be modified. Get verifies the
// pages that it reads, so corruption produces a *CorruptError instead of a missing row.
func (v *View) Get(table int, key []byte) (value []byte, found bool, err error) {
	if v.key, err = appendKey(v.key[:0], v.tables, table, key); err != nil {
		return nil, false, err
	}
	packed, err := v.packed(table)
	if err != nil {
		return nil, false, err
	}

	switch {
	case packed == nil:
		return v.getRaw(v.key)
	case packed.defersDeletes:
		return v.getUnlessMarkedDeleted(packed, key)
	default:
		return v.getFromRunsOrPlain(packed, key)
	}
}

// getUnlessMarkedDeleted is Get for a table whose deleted rows may still be stored. v.key must be key's stored form.
func (v *View) getUnlessMarkedDeleted(packed *packedTable, key []byte) (value []byte, found bool, err error) {
	if packed.isMarkedDeleted(key) {
		return nil, false, nil
	}
	if err := v.readAhead(v.key); err != nil {
		return nil, false, err
	}
	return v.getRaw(v.key)
}

// getFromRunsOrPlain is Get for a table that keeps its small rows in sorted runs. v.key must be key's stored form.
func (v *View) getFromRunsOrPlain(packed *packedTable, key []byte) (value []byte, found bool, err error) {
	e, corruptErr, pageErr := packed.get(key)
	if e.live() && corruptErr == nil {
		return e.value(), true, nil
	}

	// The row may be stored plain. If it is, damage in the runs does not matter.
	if packed.hasPlain {
		value, found, err = v.getRaw(v.key)
		if found || err != nil {
			return value, found, err
		}
	}
	return nil, false, cmp.Or(pageErr, corruptErr)
}

// getRaw returns the verified value under a stored key. It ignores sorted runs and deferred deletes.
func (v *View) getRaw(stored []byte) (value []byte, found bool, err error) {
	if v.src.data == nil {
		return nil, false, ErrClosed
	}
	defer v.src.recoverAsCorruption(&err, v.src.beginRead())
	if err := v.cur.descend(stored); err != nil {
		return nil, false, err
	}
	key, storedValue, ok := v.cur.row()
	if !ok || !bytes.Equal(key, stored) {
		return nil, false, errors.Join(v.cur.checkKeyNotHidden(stored), v.cur.verifySiblings())
	}
	value, _, ok = verifyValue(key, storedValue)
	if !ok {
		return nil, false, v.cur.checksumError(v.cur.leaf().index)
	}
	return value, true, nil
}

// Scan calls fn, in key order, for each row of the table in the range [from, to). A nil bound is open. The slices are
// valid during the transaction and must not be modified. Scan stops at fn's first error and returns it, or nil for
// ErrStop. It stops at corruption with a *CorruptError.
func (v *View) Scan(table int, from, to []byte, fn func(key, value []byte) error) error {
	return v.ScanIntact(table, from, to, fn, nil)
}

// ScanIntact is like Scan, but calls damaged for each corrupt row or page and continues after it.
func (v *View) ScanIntact(table int, from, to []byte, fn func(key, value []byte) error, damaged func(*CorruptError)) (err error) {
	return v.ScanWithDeleted(table, from, to, fn, nil, damaged)
}

// ScanWithDeleted calls fn, in key order, for each row of the table in the range [from, to). A nil bound is open. It
// stops at fn's first error and returns it, or nil for ErrStop.
//
// deleted, unless nil, is called for each tombstone that the scan skips, with the bytes read for it. By returning
// ErrStop from there, a caller can bound the time of a scan. damaged is called for each corrupt row or page, which is
// then skipped. If it is nil, corruption is an error.
func (v *View) ScanWithDeleted(table int, from, to []byte, fn func(key, value []byte) error, deleted func(key []byte, size int) error,
	damaged func(*CorruptError)) (err error) {
	p, err := v.packed(table) // nil unless the table packs its small rows into sorted runs
	if err != nil {
		return err
	}
	runs := p
	if p != nil && p.defersDeletes {
		runs = nil // the runs hold only deletion marks
	}

	// Keep the run cursors for the next scan, unless they meet corruption. A cursor reports that only when it gets
	// there, and the next scan must report it too.
	var scan *packedScan
	keepCursors := runs != nil && !v.src.writing
	if report := damaged; report != nil {
		damaged = func(damage *CorruptError) {
			keepCursors = false
			report(damage)
		}
	}
	defer func() {
		if keepCursors && err == nil && scan != nil {
			runs.idleCursors = scan.cursors
		}
	}()

	defer v.src.recoverAsCorruption(&err, v.src.beginRead())
	if scan, err = runs.scan(from, damaged); err != nil {
		return err
	}
	scan.onDeleted = deleted
	defer v.rangesToCompact.addIfMostlyTombstones(table, scan) // has Merge compact the range if it was mostly tombstones

	return ignoreStop(v.yieldRange(table, p, scan, from, to, fn))
}

// yieldRange calls fn for a table's rows in [from, to): those of scan, and any plain ones. p is nil if the table is
// not packed.
func (v *View) yieldRange(table int, p *packedTable, scan *packedScan, from, to []byte, fn func(key, value []byte) error) error {
	// recoverAsCorruption takes a panic for corruption, so tell it when the caller's code is running.
	yield := func(key, value []byte) error {
		v.src.inCallback = true
		err := fn(key, value)
		v.src.inCallback = false
		if err != nil {
			return err
		}
		if v.src.data == nil {
			return ErrClosed
		}
		return nil
	}

	allRowsPacked := p != nil && !p.hasPlain
	if allRowsPacked {
		return scan.yieldBefore(to, yield)
	}
	return v.scanMerged(table, p, scan, from, to, yield)
}

// scanMerged calls yield, in key order, for a table's rows in [from, to). It interleaves the plain rows, which bbolt
// stores one by one, with the packed rows from scan. p is nil if the table is not packed.
func (v *View) scanMerged(table int, p *packedTable, scan *packedScan, from, to []byte, yield func(key, value []byte) error) error {
	first, end := scanRange(table, from, to)
	plain := cursor{src: v.src, onCorrupt: scan.onCorrupt}
	if err := plain.seek(first); err != nil {
		return err
	}

	for {
		key, stored, ok := plain.row()
		if !ok {
			return scan.yieldBefore(to, yield)
		}
		if bytes.Compare(key, end) >= 0 {
			break
		}

		if !v.isSpacerOrDeleted(table, p, key) {
			if err := scan.yieldThroughPlainRow(&plain, key, stored, yield); err != nil {
				return err
			}
		}
		if err := plain.next(); err != nil {
			return err
		}
	}

	if err := scan.yieldBefore(to, yield); err != nil {
		return err
	}

	// The row that ended the loop may lie beyond the range only because its key is corrupt.
	return plain.checkScanEnd(first[0], end)
}

// yieldThroughPlainRow yields the packed rows before the row at the cursor plain, and then that row, which it reports
// instead if it is corrupt.
func (s *packedScan) yieldThroughPlainRow(plain *cursor, storedKey, stored []byte, yield func(key, value []byte) error) error {
	key := storedKey[1:] // without the table's byte
	if err := s.yieldBefore(key, yield); err != nil {
		return err
	}

	value, _, intact := verifyValue(storedKey, stored)
	if !intact {
		damage := plain.checksumError(plain.leaf().index)
		damage.Key = bytes.Clone(key)
		return s.report(damage)
	}
	return yield(key, value)
}

// isSpacerOrDeleted reports whether a plain row of table is a spacer or marked as deleted. p is nil if the table is not packed.
func (v *View) isSpacerOrDeleted(table int, p *packedTable, storedKey []byte) bool {
	if isSpacer(v.tables, storedKey) {
		return true
	}
	return len(storedKey) > v.tables[table].GroupLen && p.isMarkedDeleted(storedKey[1:])
}

// checkScanEnd returns an error if the cursor's row is beyond the end of a scan only because its key may be corrupt.
// table is the first byte of the scanned keys.
func (c *cursor) checkScanEnd(table byte, end []byte) error {
	key, stored, _ := c.row()
	suspect := false
	if len(stored) <= maxNeighbourCheck {
		if _, _, ok := verifyValue(key, stored); ok {
			return c.checkWithinLeaf(key)
		}
		suspect = c.onCorrupt == nil && mayBelongTo(table, key, stored)
	}
	damage := c.checksumError(c.leaf().index) // before the next call moves the cursor
	if suspect || c.nextLeafStartsBefore(end) {
		return damage
	}
	return nil
}

// Count returns the number of rows whose keys begin with prefix, which must have the table's GroupLen bytes. It reads
// only the group's records, and returns a *CorruptError if they are corrupt.
func (v *View) Count(table int, prefix []byte) (count uint64, err error) {
	groups, err := countedGroups(v.tables, table, prefix)
	for _, name := range groups {
		v.key = append(append(v.key[:0], prefixGroup), name...)
		value, found, err := v.getRaw(v.key)
		if err != nil {
			return 0, err
		}
		g, ok := parseTotals(value)
		if found && !ok {
			return 0, v.cur.checksumError(v.cur.leaf().index)
		}
		count += g.count
	}
	return count, err
}

// countedGroups names the group records that count the rows with a prefix: the plain rows, and any packed ones.
func countedGroups(tables []TableSpec, table int, prefix []byte) ([][]byte, error) {
	packed, err := appendKey([]byte{prefixCount}, tables, table, prefix)
	if err != nil {
		return nil, err
	}
	switch spec := tables[table]; {
	case len(prefix) != spec.GroupLen:
		return nil, fmt.Errorf("table %s: a group of %d bytes; its groups have %d", spec.Name, len(prefix), spec.GroupLen)
	case !spec.Packable:
		return [][]byte{packed[1:]}, nil
	case spec.DeferDeletes:
		return nil, fmt.Errorf("table %s: a table that defers deletes keeps no row count", spec.Name)
	case spec.GroupLen == 0:
		return nil, fmt.Errorf("table %s: a packable table without groups keeps no row count", spec.Name)
	}
	return [][]byte{packed[1:], packed}, nil
}

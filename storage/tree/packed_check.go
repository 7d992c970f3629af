package tree

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"math"
	"slices"
)

// packedRows feeds the rows of packed tables into a check, between the plain rows that its walk over the pages finds.
// It ignores corruption, which that walk reports.
type packedRows struct {
	checker *checker
	table   int
	scan    *packedScan // of table; nil: not started
	group   []byte
}

// deliverBefore passes to Check's callback the packed rows that sort before storedKey, by table and then by key. Packed
// rows are small rows that are stored many to one bbolt value. Each call continues where the previous one stopped.
func (r *packedRows) deliverBefore(storedKey []byte) (err error) {
	src := &r.checker.image.source
	guard := src.beginGuardedRead() // a bad page can cause a panic
	defer guard.recoverAsCorruption(&err)

	endTable := tableOf(storedKey)
	endKey := storedKey[1:] // without the table's byte
	tableCount := len(r.checker.tally.tables)

	for r.table < tableCount && r.table <= endTable {
		if err := r.ensureScanStarted(); err != nil {
			return err
		}
		if r.table == endTable {
			return r.scan.yieldBefore(endKey, r.deliverRow)
		}

		// This is an earlier table, so deliver all its remaining rows and move on.
		if err := r.scan.yieldBefore(nil, r.deliverRow); err != nil {
			return err
		}
		r.table++
		r.scan = nil
	}

	return nil
}

// ensureScanStarted starts r.scan at the first row of r.table, unless it is under way.
func (r *packedRows) ensureScanStarted() (err error) {
	if r.scan != nil {
		return nil
	}

	ignoreCorruption := func(*CorruptError) {} // the check of the pages reports it
	runs := r.findRuns()
	r.scan, err = runs.scan(nil, ignoreCorruption)
	return err
}

// deliverRow adds a packed row to the totals of the running Check, and passes it to Check's callback.
func (r *packedRows) deliverRow(key, value []byte) error {
	counts := &r.checker.tally
	spec := &counts.tables[r.table]

	// The file stores how many rows share each key prefix of this length. Count them again, to verify that number.
	if spec.GroupLen > 0 {
		r.group = appendCountPrefix(r.group[:0], r.table, key[:spec.GroupLen])
		counts.group(r.group).found.count++
	}
	r.checker.noteBytesRead(len(key) + len(value))

	if spec.DeferDeletes {
		return nil // such a table packs only markers of deleted keys, which are not rows
	}
	counts.rows[tablePrefix(r.table)]++

	// The flag keeps a panic in the callback from being reported as corruption.
	r.checker.image.inCallback = true
	err := r.checker.deliver(r.table, key, value)
	r.checker.image.inCallback = false
	return err
}

// findRuns returns a reader for the sorted runs of r.table. The stored list of runs, the manifest, may be corrupt, so
// it also searches the file for the runs' blocks. It ignores errors, which the check of the pages reports.
func (r *packedRows) findRuns() *packedTable {
	view := newView(r.checker.tally.tables, &r.checker.image.source)
	packed, _ := view.packed(r.table)
	if packed == nil {
		packed = view.newPackedTable(r.table, &manifest{})
	}

	cur := cursor{src: packed.src, onCorrupt: func(*CorruptError) {}}
	id, found := cur.seekRun(r.table, 0)
	for found {
		packed.ensureRun(id)
		if id == math.MaxUint64 { // id+1 would wrap around
			break
		}
		id, found = cur.seekRun(r.table, id+1)
	}

	return packed
}

// seekRun returns the ID of the table's first run from minID on that has a usable block. It ignores errors.
func (c *cursor) seekRun(table int, minID uint64) (id uint64, found bool) {
	// A block's key begins with prefixBlock, the table's byte and the run's 8-byte ID.
	const idOffset = 2

	prefix := runPrefix(table, minID)
	key := c.seekTrustedKey(prefix)
	inTableRuns := len(key) >= runPrefixLen && bytes.HasPrefix(key, prefix[:idOffset])
	if !inTableRuns {
		return 0, false
	}

	return binary.BigEndian.Uint64(key[idOffset:]), true
}

// seekTrustedKey returns the first intact key at or after from, or nil if there is none. It skips corrupt keys and
// ignores errors, because the check of the pages reports them.
func (c *cursor) seekTrustedKey(from []byte) []byte {
	_ = c.seek(from)
	for {
		key, stored, ok := c.row()
		if !ok {
			return nil
		}

		_, _, keyTrusted := openBlock(key, stored)
		if keyTrusted && bytes.Compare(key, from) >= 0 {
			return key
		}
		_ = c.next()
	}
}

// ensureRun adds an empty run with this ID to the manifest, unless it is already listed. The runs stay sorted by ID.
func (m *manifest) ensureRun(id uint64) {
	compareID := func(run runInfo, id uint64) int { return cmp.Compare(run.id, id) }
	i, listed := slices.BinarySearchFunc(m.runs, id, compareID)
	if !listed {
		m.runs = slices.Insert(m.runs, i, runInfo{id: id})
	}
}

// addManifest decodes a table's manifest (its list of sorted runs), and reports whether it is valid. It notes how many
// blocks each run should have, and how many losses to corruption the table has had.
func (t *tally) addManifest(key, value []byte) bool {
	parsed, ok := parseManifest(value)
	const keyLen = 2 // prefixManifest and the table's byte
	if !ok || len(key) != keyLen {
		return false
	}

	tableByte := key[1]
	if !t.isTableByte(tableByte) {
		return false
	}

	table := int(tableByte - prefixTable)
	for _, run := range parsed.runs {
		runTotals := t.group(runPrefix(table, run.id))
		runTotals.manifestBlocks = uint64(run.blocks)
	}
	t.losses[tableByte].blocks = parsed.losses
	return true
}

// expectRuns records how many blocks each sorted run of a table should have, according to the given manifest.
func (t *tally) expectRuns(table int, expected *manifest) {
	t.addManifest(manifestKey(table), expected.encode())
}

// addBlock counts a block (many rows in one value) and its corrupt rows, and reports whether it is well-formed. Its key
// consists of prefixBlock, the table's byte and a run's ID, runPrefixLen bytes in all, and then its last row's key.
func (t *tally) addBlock(key, value []byte, checksum uint32) bool {
	if len(key) < runPrefixLen || !t.isTableByte(key[1]) {
		return false
	}

	tableByte := key[1]
	prefix := key[:runPrefixLen]
	lastRowKey := key[runPrefixLen:]

	runTotals := t.group(prefix)
	runTotals.found.add(rowHash(checksum, len(value)))

	entries, trailer := splitBlock(value)
	corruptRows, ok := validateBlock(entries, lastRowKey)
	t.losses[tableByte].rows += corruptRows
	return ok && trailer.matches(key)
}

package tree

import "bytes"

// packedTable reads the sorted runs of a table as they were when the transaction began. It belongs to that
// transaction's goroutine.
type packedTable struct {
	src           *source
	table         int
	groupLen      int
	hasPlainRows  bool // the table may also have plain rows
	defersDeletes bool // see TableSpec.DeferDeletes
	*manifest

	// Lookups tend to ascend within a group while they alternate between groups, so each group has its own cursors.
	templateCursors []*runCursor
	cursorsByPrefix map[string][]runCursor

	// The cursors of the last scan. A scan that begins shortly after it finds most of them in the right block already.
	idleCursors []*runCursor
}

// maxLookupCursors bounds the memory of packedTable.cursorsByPrefix.
const maxLookupCursors = 16 << 10

// packed returns the cached reader for a packed table, one that stores many small rows per bbolt value. It returns nil
// if the table's spec does not allow packing, or if the table has not been packed yet.
func (v *View) packed(table int) (*packedTable, error) {
	if v.isClosed() {
		return nil, ErrClosed
	}
	tableExists := table >= 0 && table < len(v.tables)
	if !tableExists || !v.tables[table].Packable {
		return nil, nil
	}

	if v.packedTables == nil {
		v.packedTables = make(map[int]*packedTable)
	}
	if reader, known := v.packedTables[table]; known {
		return reader, nil
	}

	reader, err := v.loadPacked(table)
	if err != nil {
		return reader, err
	}

	v.packedTables[table] = reader // nil is cached too
	return reader, nil
}

// loadPacked returns a new reader for a table's sorted runs, or nil if it has none. If the manifest, which lists the
// runs, is unreadable, it tries to rebuild it in memory.
func (v *View) loadPacked(table int) (reader *packedTable, err error) {
	guard := v.src.beginGuardedRead() // a bad page can cause a panic
	defer guard.recoverAsCorruption(&err)

	runList, err := v.readManifest(table)
	if err != nil {
		rebuilt, rebuildErr := v.rebuildManifest(table)
		if rebuildErr != nil {
			return nil, err // the original cause
		}
		runList = rebuilt
	}
	if runList == nil {
		return nil, nil
	}

	reader = v.newPackedTable(table, runList)
	reader.hasPlainRows = v.mayHavePlainRows(table)
	return reader, nil
}

// readManifest returns the stored list of a table's sorted runs, or nil if the table has none.
func (v *View) readManifest(table int) (*manifest, error) {
	if err := v.cur.descend(manifestKey(table)); err != nil {
		return nil, err
	}

	key, stored, _ := v.cur.row()
	if bytes.Equal(key, manifestKey(table)) {
		value, _, intact := verifyValue(key, stored)
		runList, wellFormed := parseManifest(value)
		if !intact || !wellFormed {
			return nil, v.cur.currentRowChecksumError()
		}
		return runList, nil
	}

	// Runs are stored in blocks. If the table has a block but no manifest, the file is corrupt.
	hasBlocks, err := v.seekPrefix([]byte{prefixBlock, tablePrefix(table)})
	if hasBlocks {
		err = v.src.corruptError(v.src.root, "table %s: the list of its sorted runs is missing", v.tables[table].Name)
	}
	return nil, err
}

// seekPrefix moves v.cur to the first stored key with a prefix, and reports whether there is one.
func (v *View) seekPrefix(prefix []byte) (bool, error) {
	if err := v.cur.seek(prefix); err != nil {
		return false, err
	}

	key, _, _ := v.cur.row()
	return bytes.HasPrefix(key, prefix), nil
}

// newPackedTable returns a reader for the sorted runs in runList. To be safe, the reader assumes that the table also
// has plain rows, which are stored outside the runs.
func (v *View) newPackedTable(table int, runList *manifest) *packedTable {
	return &packedTable{
		src:           v.src,
		hasPlainRows:  true,
		table:         table,
		groupLen:      v.tables[table].GroupLen,
		defersDeletes: v.tables[table].DeferDeletes,
		manifest:      runList,
	}
}

// newRunCursor returns an unpositioned cursor for p.runs[runIndex]. Index 0 is the oldest run.
func (p *packedTable) newRunCursor(runIndex int) *runCursor {
	return &runCursor{
		treeCursor: &cursor{src: p.src},
		prefix:     runPrefix(p.table, p.runs[runIndex].id),
		runIndex:   runIndex,
	}
}

// hasRowsInRuns reports whether the table has runs that are used for rows, as opposed to deletion marks. p may be nil.
func (p *packedTable) hasRowsInRuns() bool { return p != nil && !p.defersDeletes }

// holdsAllRows reports whether the table has no rows outside its runs. p may be nil.
func (p *packedTable) holdsAllRows() bool { return p != nil && !p.hasPlainRows }

// lookupResult is what a table's sorted runs hold for a key.
type lookupResult struct {
	entry      entry // the newest version, which may be a tombstone; nil if there is none
	corruption error // set if entry is corrupt, or if there is none and it may have been lost
}

// get returns the newest entry for key in the table's sorted runs, if there is one. It may be a tombstone. An entry
// that is corrupt or may have been lost is reported in the result. An error means that a page could not be read.
func (p *packedTable) get(key []byte) (result lookupResult, err error) {
	guard := p.src.beginGuardedRead() // a bad page can cause a panic
	defer guard.recoverAsCorruption(&err)

	// There is one cursor per run, and they are cached by key prefix.
	keyPrefix := key[:p.groupLen]
	cursors := p.lookupCursors(keyPrefix)

	// A newer run overrides an older one, so search from the newest.
	for i := len(cursors) - 1; i >= 0; i-- {
		cur := &cursors[i]
		if err := cur.seek(key); err != nil {
			return lookupResult{}, err
		}
		if cur.entry == nil { // the run ends before key
			continue
		}

		if !bytes.Equal(cur.entry.key(), key) {
			if cur.lostEntries { // corruption has destroyed entries here, and key may have been among them
				result.corruption = cur.checksumError()
			}
			continue
		}

		if cur.entry.kind() == kindCorrupt {
			return lookupResult{entry: cur.entry, corruption: cur.checksumError()}, nil
		}
		return lookupResult{entry: cur.entry}, nil
	}

	return result, nil
}

// lookupCursors returns one cursor per sorted run, oldest first, for looking up keys that begin with keyPrefix. Lookups
// with the same prefix tend to ascend, so the cursors are cached by prefix, and are often near the next key already.
func (p *packedTable) lookupCursors(keyPrefix []byte) []runCursor {
	if cursors, ok := p.cursorsByPrefix[string(keyPrefix)]; ok {
		return cursors
	}

	if p.cursorsByPrefix == nil {
		p.cursorsByPrefix = make(map[string][]runCursor)
		for runIndex := range p.runs {
			p.templateCursors = append(p.templateCursors, p.newRunCursor(runIndex))
		}
	}

	cachedCursors := len(p.cursorsByPrefix) * len(p.templateCursors)
	if cachedCursors >= maxLookupCursors {
		clear(p.cursorsByPrefix) // bounds the cache's memory
	}

	// Each copy of a template has its own position in the run. Only the B+ tree search state is shared.
	cursors := make([]runCursor, len(p.templateCursors))
	for i, template := range p.templateCursors {
		cursors[i] = *template
	}
	p.cursorsByPrefix[string(keyPrefix)] = cursors
	return cursors
}

// packedScan yields the rows of a table's runs in key order. The caller interleaves them with the table's plain rows.
type packedScan struct {
	cursors   []*runCursor // indexed like manifest.runs
	heads     merger
	onCorrupt func(*CorruptError)              // nil: corruption is an error
	onDeleted func(key []byte, size int) error // may be nil

	rows, tombstones          int // passed so far
	firstDeleted, lastDeleted []byte
}

// scan starts a scan of the table's sorted runs at the key from. If onCorrupt is nil, corruption is an error. Otherwise
// the scan reports it to onCorrupt and continues.
func (p *packedTable) scan(from []byte, onCorrupt func(*CorruptError)) (*packedScan, error) {
	scan := &packedScan{onCorrupt: onCorrupt}
	if err := scan.start(p, from); err != nil {
		return nil, err
	}
	return scan, nil
}

// start begins a scan of p at the key from. Lost entries are handled like any other corruption.
func (s *packedScan) start(p *packedTable, from []byte) error {
	return s.startWithLossHandler(p, from, s.handleCorruption)
}

// startWithLossHandler begins a scan of p at the key from. It positions a cursor in each sorted run, and orders the
// cursors by key in s.heads.
//
// The cursors call s.onCorrupt when they skip a whole page or block of entries, and onLostEntries when they can read
// only a part of a block.
func (s *packedScan) startWithLossHandler(p *packedTable, from []byte, onLostEntries func(*CorruptError) error) error {
	s.cursors = p.takeScanCursors()
	s.heads = make(merger, 0, len(p.runs))

	prefetched := false
	for i, cur := range s.cursors {
		cur.letOtherGoroutinesRun()

		// As soon as a seek has had to wait for the disk, prefetch for all remaining runs, so that their reads overlap.
		if !prefetched {
			prefetched = p.src.prefetchIfDiskWasSlow(s.cursors[i:], from)
		}

		cur.resetForScan(s.onCorrupt, onLostEntries)
		if err := cur.seek(from); err != nil {
			return err
		}
		s.heads.add(cur)
	}
	return nil
}

// resetForScan replaces the callbacks and the read-ahead state that an earlier scan may have left in the cursor. It
// keeps the position.
func (c *runCursor) resetForScan(onCorrupt func(*CorruptError), onLostEntries func(*CorruptError) error) {
	c.treeCursor.onCorrupt = onCorrupt
	c.treeCursor.prefetcher = leafPrefetcher{}
	c.onLostEntries = onLostEntries
}

// letOtherGoroutinesRun counts a step of a scan, and periodically yields the processor.
func (c *runCursor) letOtherGoroutinesRun() { c.treeCursor.src.yielder.Step() }

// takeScanCursors returns one cursor per run. It takes over those of the previous scan, which are often in the right
// block already.
func (p *packedTable) takeScanCursors() []*runCursor {
	cursors := p.idleCursors
	p.idleCursors = nil

	for runIndex := len(cursors); runIndex < len(p.runs); runIndex++ {
		cursors = append(cursors, p.newRunCursor(runIndex))
	}
	return cursors
}

// handleCorruption passes corruption to s.onCorrupt, or returns it as an error if that is nil.
func (s *packedScan) handleCorruption(corruption *CorruptError) error {
	if s.onCorrupt == nil {
		return corruption
	}
	s.onCorrupt(corruption)
	return nil
}

// yieldBefore advances the scan up to, but not including, the key end, and calls fn for each live row in key order. If
// end is nil, it reads all remaining rows. A corrupt row stops the scan with an error, unless s.onCorrupt is set.
func (s *packedScan) yieldBefore(end []byte, fn func(key, value []byte) error) error {
	for s.hasMore() {
		cur := s.current()
		cur.letOtherGoroutinesRun()
		entry := cur.entry
		if end != nil && bytes.Compare(entry.key(), end) >= 0 {
			break
		}

		switch entry.kind() {
		case kindValue:
			s.rows++
			if err := fn(entry.key(), entry.value()); err != nil {
				return err
			}
		case kindCorrupt:
			corruption := cur.corruptRowError(entry.key())
			if err := s.handleCorruption(corruption); err != nil {
				return err
			}
		default: // kindTombstone
			if err := s.skipTombstone(entry.key()); err != nil {
				return err
			}
			continue // skipTombstone has already advanced the scan
		}

		if err := s.advancePast(entry.key()); err != nil {
			return err
		}
	}
	return nil
}

// hasMore reports whether the scan has entries left.
func (s *packedScan) hasMore() bool { return len(s.heads) > 0 }

// current returns the cursor that is at the newest version of the lowest remaining key.
func (s *packedScan) current() *runCursor { return s.heads[0] }

// advancePast moves on in every run that is at key, which skips the key's older versions.
func (s *packedScan) advancePast(key []byte) error {
	return s.heads.advancePast(key, (*runCursor).next)
}

// skipTombstone advances the scan past the current key, which is deleted, and reports it to s.onDeleted. It also tracks
// the range of deleted keys, which is compacted later if it holds mostly tombstones.
func (s *packedScan) skipTombstone(key []byte) error {
	s.tombstones++
	if s.tombstones == 1 {
		s.firstDeleted = key
	}
	s.lastDeleted = key

	size, err := s.skipKey()
	if err != nil {
		return err
	}
	if s.onDeleted == nil {
		return nil
	}

	return s.onDeleted(key, size)
}

// skipKey skips the current key in all runs, and returns the size of its entries.
func (s *packedScan) skipKey() (size int, err error) {
	key := s.current().entry.key()
	err = s.heads.advancePast(key, func(cur *runCursor) error {
		size += len(cur.entry)
		return cur.next()
	})
	return size, err
}

package tree

import (
	"bytes"
	"encoding/binary"
	"errors"
	"slices"
)

// openBlock returns the encoded entries of a block, a stored row that packs many small rows. If the block fails its
// checksum, it salvages what it can. An entry of which only the key survived is then returned as kindCorrupt.
//
// lost means that entries may be missing without a trace. ok is false if the block's key cannot be trusted. For a row
// that is not a block, there are no entries, and ok reports whether its checksum matches.
func openBlock(key, stored []byte) (entries []byte, lost, ok bool) {
	value, _, intact := verifyValue(key, stored)
	isBlock := key[0] == prefixBlock && len(key) >= runPrefixLen
	if !isBlock {
		return nil, false, intact
	}

	if !intact {
		return salvageBlock(key, value)
	}

	entries, blockTrailer := splitBlock(value)
	return entries, false, blockTrailer != nil
}

// salvageBlock recovers what it can from a block that fails its checksum. A block's value is a sorted list of entries,
// followed by a trailer with their offsets. Its key is a fixed-size prefix followed by the key of its last entry.
//
// entries holds the recovered entries, encoded. lost means that others may be missing. ok is false if nothing can be
// used, because the block's key may itself be corrupt.
func salvageBlock(key, value []byte) (entries []byte, lost, ok bool) {
	salvaged := salvage{maxKey: key[runPrefixLen:]}
	entryBytes, blockTrailer := splitBlock(value)
	trailerIntact := blockTrailer.matches(key)
	if trailerIntact {
		salvaged.recoverByTrailer(entryBytes, blockTrailer)
	} else {
		// Without the offsets, walk from one entry's header to the next. The entries must ascend up to maxKey.
		entriesFitKey := salvaged.recoverByHeaders(value)
		if !entriesFitKey {
			return nil, true, false
		}
	}

	// A block must end with the entry that its key names. If that entry is gone, add a placeholder for it.
	if !salvaged.hasLastEntry() {
		salvaged.entries = appendEntry(salvaged.entries, kindCorrupt, salvaged.maxKey, nil)
		salvaged.lost = true
	}
	return slices.Clip(salvaged.entries), salvaged.lost, true
}

// salvage rebuilds a block that fails its checksum. It reads an entry only where a verified trailer or header says that
// one begins, because a message body can contain anything, including valid entries.
type salvage struct {
	maxKey  []byte // key of the block's last entry
	prevKey []byte // key of the entry that was added last
	entries []byte
	lost    bool
}

// hasLastEntry reports whether the block's last entry, the one that the block's key names, has been recovered.
func (s *salvage) hasLastEntry() bool { return s.prevKey != nil && bytes.Equal(s.prevKey, s.maxKey) }

// recoverByTrailer recovers the entries of a corrupt block whose trailer is intact. The trailer lists where each entry
// begins, so a corrupt entry does not hide those after it. It sets s.lost if it has to skip one.
func (s *salvage) recoverByTrailer(entries []byte, blockTrailer trailer) {
	for i := range blockTrailer.entryCount() {
		start, end, isTombstone := blockTrailer.entryRange(i)
		entry := entryIfHeaderIntact(entries[start:end])
		// Losing a tombstone would bring a deleted row back, so each has a spare copy in its second half.
		if entry == nil && isTombstone {
			start = (start + end) / 2
			entry = entryIfHeaderIntact(entries[start:end])
		}

		if len(entry) != end-start { // entry is nil, or its header disagrees with the trailer
			s.lost = true
			continue
		}
		if inOrder := s.add(entry); !inOrder {
			s.lost = true
		}
	}
}

// recoverByHeaders adds a block's entries up to the first corrupt header. It returns false if the block's key, from
// which s.maxKey is taken, cannot be trusted.
func (s *salvage) recoverByHeaders(value []byte) bool {
	for {
		entry := entryIfHeaderIntact(value)
		if entry == nil {
			break
		}

		if !s.add(entry) {
			return false // the entry is out of order, or sorts after s.maxKey
		}
		value = value[len(entry):]
	}

	// s.maxKey should be the last entry's key, so it cannot be longer than an entry allows.
	return len(s.maxKey) <= maxPackedKey
}

// add appends an entry, whose header and key are intact, to the salvaged entries. If its value is corrupt, it is kept
// as kindCorrupt. add returns false, and skips the entry, if its key is out of order or above s.maxKey.
func (s *salvage) add(found entry) bool {
	outOfOrder := s.prevKey != nil && bytes.Compare(s.prevKey, found.key()) >= 0
	if outOfOrder || bytes.Compare(found.key(), s.maxKey) > 0 {
		return false
	}

	switch {
	case found.kind() == kindTombstone:
		s.entries = appendTombstone(s.entries, found.key())
	case found.valueIntact():
		s.entries = append(s.entries, found...)
	default:
		s.entries = appendEntry(s.entries, kindCorrupt, found.key(), found.value())
	}

	s.prevKey = found.key()
	return true
}

// entryIfHeaderIntact returns the entry at the start of buf, or nil if its header or key is corrupt.
func entryIfHeaderIntact(buf []byte) entry {
	candidate := entry(buf)
	if !candidate.wellFormed() {
		return nil
	}

	storedSum := binary.LittleEndian.Uint32(candidate) // an entry begins with the checksum of its header and key
	if storedSum != candidate.keySum() {
		return nil
	}

	return firstEntry(buf)
}

// restoreBlockKey repairs the key of row i if the row is a block of entries and its key is corrupt. A block's key
// consists of a prefix and the key of its last entry. The block's value has both parts, the prefix in its trailer, so
// the key can be put together again.
//
// The repair is made in a copy of the page, which replaces p.buf. The file does not change.
func (p *page) restoreBlockKey(i int) {
	key := p.key(i)
	stored := p.value(i)
	value, _ := splitChecksum(stored)
	entries, trailer := splitBlock(value)
	if trailer == nil || trailer.matches(key) {
		return // not a block, or its key is intact
	}

	start, end, _ := trailer.entryRange(trailer.entryCount() - 1)
	lastEntry := entryIfHeaderIntact(entries[min(start, end):]) // start may be corrupt, but end was checked
	if _, _, intact := verifyValue(key, stored); intact {
		return // another kind of row, which only resembles a block
	}
	if lastEntry == nil {
		return
	}

	// The trailer's checksum covers the key, so it confirms the reconstruction.
	original := slices.Concat(trailer.prefix(), lastEntry.key())
	plausible := original[0] == prefixBlock && len(original) == len(key)
	if plausible && trailer.matches(original) {
		p.buf = bytes.Clone(p.buf)
		p.keyWasCorrupt = true
		copy(p.key(i), original)
	}
}

// patchPage writes the keys that restoreBlockKey has repaired to the file, because bbolt would otherwise read the
// corrupt ones. mapped is the page at offset as the file has it, and restored is the repaired copy. The caller must
// hold t.writer.
//
// No other code overwrites a leaf that is in use. It is safe here because only corrupt bytes change. Anyone who reads a
// half-patched page, now or after a crash, repairs the rest in memory and sees the same rows.
func (t *Tree) patchPage(offset int64, mapped, restored []byte) error {
	for i := range restored {
		if mapped[i] == restored[i] {
			continue
		}
		if _, err := t.handle.file.WriteAt(restored[i:i+1], offset+int64(i)); err != nil {
			return err
		}
	}

	// The memory mapping must now show the writes.
	if !bytes.Equal(mapped, restored) {
		return errors.New("the corrected key cannot be read back")
	}

	t.opts.Log.Warn("corrected a corrupt block key", "file", t.path, "offset", offset)
	return nil
}

// rebuildManifest reconstructs a table's list of sorted runs when the stored list is corrupt. It recovers only each
// run's ID and number of blocks. Unfinished merges are forgotten, which is safe because every step of a merge leaves
// the runs consistent. The result is nil if the table has no blocks.
func (v *View) rebuildManifest(table int) (*manifest, error) {
	// Each run has a record that counts its blocks, whose key is this prefix followed by the run's ID.
	prefix := blockCountPrefix(table)
	found, err := v.seekPrefix(prefix) // moves v.cur to the first record
	if err != nil {
		return nil, err
	}
	if !found {
		return nil, nil
	}

	// The oldest run, the base, is always listed, even if it is empty and so has no record.
	runList := &manifest{runs: []runInfo{{id: baseRunID}}, rebuilt: true}
	for {
		run, ok, err := v.cur.readRunInfo(prefix)
		if err != nil {
			return nil, err
		}
		if !ok {
			break
		}

		if run.id == baseRunID {
			runList.runs[0] = run // replaces the empty one
		} else {
			runList.runs = append(runList.runs, run)
		}

		if err := v.cur.next(); err != nil {
			return nil, err
		}
	}
	return runList, nil
}

// blockCountPrefix returns the key prefix of the records that count the blocks in each of a table's runs.
func blockCountPrefix(table int) []byte { return []byte{prefixGroup, prefixBlock, tablePrefix(table)} }

// readRunInfo decodes the metadata row at the cursor, which gives the ID and the size of one of a table's sorted runs:
//
//	key:   prefix, followed by the run's 8-byte ID
//	value: the run's size in blocks, and a digest that is not needed here
//
// ok is false if there are no more such rows: the cursor is at the end, or its key does not begin with prefix.
func (c *cursor) readRunInfo(prefix []byte) (run runInfo, ok bool, err error) {
	key, stored, ok := c.row()
	if !ok {
		return runInfo{}, false, nil
	}

	// The checksum also covers the key, so verify it before looking at the prefix.
	value, _, intact := verifyValue(key, stored)
	if !intact {
		return runInfo{}, false, c.currentRowChecksumError()
	}
	if !bytes.HasPrefix(key, prefix) {
		return runInfo{}, false, nil
	}

	totals, wellFormed := parseTotals(value)
	if !wellFormed {
		return runInfo{}, false, c.currentRowChecksumError()
	}

	run.id = binary.BigEndian.Uint64(key[len(prefix):])
	run.blocks = int64(totals.count)
	return run, true, nil
}

// recount reads every block to compute the size and the row counts of each sorted run. A manifest that was rebuilt
// after corruption lacks them.
func (p *packedTable) recount() error {
	for runIndex := range p.runs {
		cur := p.newRunCursor(runIndex)
		cur.treeCursor.onCorrupt = func(*CorruptError) {} // skip corrupt blocks instead of failing
		if err := cur.seek(nil); err != nil {
			return err
		}

		var stats blockStats
		for cur.entry != nil {
			stats.addBlock(cur.block)
			if err := cur.nextBlock(); err != nil {
				return err
			}
		}

		stats.blocks = p.runs[runIndex].blocks // includes unreadable ones
		p.runs[runIndex].blockStats = stats
	}
	return nil
}

package tree

import (
	"bytes"
	"errors"
	"math"
)

// packing holds the thresholds for packed tables. They are not part of the file format.
type packing struct {
	blockBytes        int  // of a block, unless it has only one entry
	maxRowBytes       int  // a larger row is stored as a plain row
	maxSpanEdits      int  // edits that share one choice between the base run and a new run
	maxRewriteBytes   int  // how much a transaction may rewrite per table, beyond the size of its edits
	minRunBytes       int  // see manifest.planMerge
	maxMergeStepBytes int  // caps the argument of Merge
	scatter           bool // send most spans to a new run even if they are dense
}

// defaultPacking returns the size limits for tables that pack small rows into blocks, which form sorted runs.
func defaultPacking(pageSize int) packing {
	const (
		blocksPerPage = 4
		maxBlockBytes = 16 << 10
		keyAllowance  = 64
	)
	blockBytes := min(pageSize/blocksPerPage, maxBlockBytes) - keyAllowance
	return packing{
		blockBytes:  blockBytes,
		maxRowBytes: blockBytes - offsetLen - footerLen, // fills a block, with the block's trailer

		maxSpanEdits:      pageSize / 32,  // edits that go to a run together: a page of them, at 32 bytes each
		maxRewriteBytes:   128 * pageSize, // bounds the existing data that a commit rewrites per table
		minRunBytes:       4 * pageSize,   // smaller runs count as this size when merges are planned
		maxMergeStepBytes: math.MaxInt,    // only tests limit it
	}
}

// StressRuns lowers the thresholds of packed tables, for tests. A few dozen rows then produce several blocks and runs,
// tombstones and unfinished merges.
func (t *Tree) StressRuns() {
	t.writer.Lock()
	defer t.writer.Unlock()

	thresholds := &t.packing
	thresholds.blockBytes = 190
	thresholds.maxSpanEdits = 3
	thresholds.minRunBytes = 64
	thresholds.maxMergeStepBytes = 400
	thresholds.scatter = true
	t.rangesToCompact.eager.Store(true)
}

// Merge advances the most urgent merge of sorted runs by about maxBytes, in one transaction, and reports whether there
// was one. It changes no row. A caller that writes to packed tables must call it for several times the bytes written,
// or reads slow down and deleted rows keep their space.
//
// A merge that fails on corruption is retried only when no healthy merge is left. A second transaction removes
// tombstones that have slowed scans down. Merge takes t.merging and t.writer, so the caller must hold neither.
func (t *Tree) Merge(maxBytes int) (merged bool, err error) {
	t.merging.Lock()
	defer t.merging.Unlock()

	merged, err = t.mergeRuns(maxBytes)
	compacted, compactErr := t.compactDeleted(maxBytes)
	return merged || compacted, errors.Join(err, compactErr)
}

// mergeRuns advances the most urgent merge of sorted runs by about maxBytes, in one transaction. It returns false if no
// merge is due or the transaction fails. The caller must hold t.merging but not t.writer.
func (t *Tree) mergeRuns(maxBytes int) (merged bool, err error) {
	// If a merge is found, ignore err: one unreadable table must not stop the merges of the others.
	next, found, err := t.nextMerge()
	if !found {
		return false, err
	}

	err = t.UpdatePaced(func(tx *Tx) error {
		stepBytes := min(maxBytes, t.packing.maxMergeStepBytes)
		return tx.advanceMerge(next, stepBytes)
	})
	if err != nil {
		if _, corrupt := errors.AsType[*CorruptError](err); corrupt {
			t.mergeFailures[next]++ // lets the other merges go first
		}
		return false, err
	}

	delete(t.mergeFailures, next)
	return true, nil
}

// advanceMerge continues a merge of a table's sorted runs: it moves about maxBytes from the newer runs into the oldest
// of them, the target. It does nothing if that merge has ended.
func (x *Tx) advanceMerge(id mergeID, maxBytes int) error {
	table, err := x.packed(id.table)
	if err != nil {
		return err
	}
	if table == nil {
		return nil // the table has no runs
	}

	// Find the merge again by its target's ID, because another Update may have changed the list of runs.
	for targetIndex, endIndex := range table.merges { // a merge covers table.runs[targetIndex:endIndex]
		if table.runs[targetIndex].id == id.targetRunID {
			return table.merge(targetIndex, endIndex, maxBytes)
		}
	}
	return nil
}

type mergeID struct {
	table       int
	targetRunID uint64 // ID of the run
}

// nextMerge chooses the unfinished merge of sorted runs to work on next. It takes the one that has failed least often,
// so that a corrupt run cannot block the others. In a tie, it prefers a table's newest merge, and between tables the
// smallest, which removes runs soonest.
//
// err reports unreadable tables, and found may be true despite it. The caller must hold t.merging.
func (t *Tree) nextMerge() (next mergeID, found bool, err error) {
	candidates, err := t.unfinishedMerges()

	var best mergeCandidate
	t.mergeFailures = make(map[mergeID]int) // forgets the merges that have ended
	for i, candidate := range candidates {
		t.mergeFailures[candidate.id] = candidate.failures
		if i == 0 || candidate.outranks(best) {
			best = candidate
		}
	}

	return best.id, len(candidates) > 0, err
}

// mergeCandidate is an unfinished merge, with the numbers by which nextMerge ranks it.
type mergeCandidate struct {
	id       mergeID
	failures int
	size     int64 // of the oldest run that moves into the target
}

// outranks reports whether c is more urgent than a merge that unfinishedMerges lists before it.
func (c mergeCandidate) outranks(earlier mergeCandidate) bool {
	if c.failures != earlier.failures {
		return c.failures < earlier.failures
	}

	// Within one table, the merge that is listed first wins, because it is newer.
	return c.id.table != earlier.id.table && c.size < earlier.size
}

// unfinishedMerges lists the merges of each readable table, newest first, and reports the other tables in err. The
// caller must hold t.merging.
func (t *Tree) unfinishedMerges() (merges []mergeCandidate, err error) {
	err = t.View(func(view *View) (unreadable error) {
		for table := range t.tables {
			packed, err := view.packed(table)
			if packed == nil { // the table has no sorted runs, or is unreadable
				unreadable = errors.Join(unreadable, err)
				continue
			}

			for targetIndex := range packed.merges {
				// The runs that are being merged directly follow the one that receives their rows.
				target := packed.runs[targetIndex]
				firstSource := packed.runs[targetIndex+1]
				id := mergeID{table: table, targetRunID: target.id}
				merges = append(merges, mergeCandidate{id: id, failures: t.mergeFailures[id], size: firstSource.bytes})
			}
		}
		return unreadable
	})
	return merges, err
}

// merge does about maxBytes of the work of combining several sorted runs into one. It moves entries, lowest key first,
// from the sources p.runs[target+1:end] into p.runs[target].
//
// Each moved entry is deleted from its source. So a merge needs little extra space, and the next call simply starts
// with the lowest key that is left.
func (p *packedTx) merge(target, end, maxBytes int) (err error) {
	guard := p.src.beginGuardedRead() // a bad page can cause a panic
	defer guard.recoverAsCorruption(&err)

	p.manifestChanged = true
	rewriter := p.newRewrite(target, end)
	var firstKey, lastKey []byte // both nil: the whole key range
	if err := rewriter.skipTo(firstKey); err != nil {
		return err
	}

	// The table lists no empty sources. If skipTo has found no entry in one of them, the file is corrupt.
	listedSources := end - (target + 1)
	if len(rewriter.sources) < listedSources {
		tableName := p.tx.tree.tables[p.table].Name
		return p.src.corruptError(p.src.root, "table %s: a sorted run has lost its blocks", tableName)
	}

	if _, err := rewriter.mergeThrough(lastKey, maxBytes); err != nil {
		return err
	}
	return rewriter.finish()
}

// rewrite moves entries into the oldest of some consecutive runs, the target, in key order. It is used inside Update,
// which holds Tree.writer. Call finish to store the last entries.
type rewrite struct {
	writers   []*runWriter
	sources   merger // the runs other than the target
	readBytes int    // bytes that mergeThrough has taken from them
}

// newRewrite prepares to merge the table's runs[target+1:end] into runs[target], with one writer for each run.
func (p *packedTx) newRewrite(target, end int) *rewrite {
	rewriter := &rewrite{}
	for runIndex := target; runIndex < end; runIndex++ {
		rewriter.writers = append(rewriter.writers, p.newRunWriter(runIndex))
	}
	return rewriter
}

// newMergeIntoOldest returns a rewrite that merges the table's first runCount runs into the oldest one.
func (p *packedTx) newMergeIntoOldest(runCount int) *rewrite { return p.newRewrite(baseRun, runCount) }

// skipTo advances each source run of the merge to key, without merging the entries that it passes. It then has their
// cursors in r.sources, ordered by their current keys.
func (r *rewrite) skipTo(key []byte) error {
	r.sources = r.sources[:0]
	for _, writer := range r.sourceWriters() {
		if err := writer.skipTo(key); err != nil {
			return err
		}
		r.sources.add(writer.runCursor)
	}
	return nil
}

func (r *rewrite) targetWriter() *runWriter    { return r.writers[0] }
func (r *rewrite) sourceWriters() []*runWriter { return r.writers[1:] }

// writerOf returns the writer for the run that cur reads.
func (r *rewrite) writerOf(cur *runCursor) *runWriter {
	// The writers belong to consecutive runs, starting with the target.
	return r.writers[cur.runIndex-r.targetWriter().runIndex]
}

// nextSourceEntry returns the newest version of the lowest key left in the source runs. There must be one.
func (r *rewrite) nextSourceEntry() entry { return r.sources[0].entry }

// mergeThrough moves entries from the newer runs of a merge into the oldest, up to and including lastKey. A nil lastKey
// means all of them. To bound the transaction's memory, it stops after about maxBytes, and done is then false.
func (r *rewrite) mergeThrough(lastKey []byte, maxBytes int) (done bool, err error) {
	for len(r.sources) > 0 {
		next := r.nextSourceEntry()
		if lastKey != nil && bytes.Compare(next.key(), lastKey) > 0 {
			break
		}

		// Reading uses less memory than writing, so it counts half.
		spentBytes := max(r.targetWriter().table.writtenBytes, r.readBytes/2)
		if spentBytes >= maxBytes {
			return false, nil
		}

		r.readBytes += len(next)
		if err := r.putAndAdvance(next); err != nil {
			return false, err
		}
	}
	return true, nil
}

// apply writes the edits in span to the merge's target run, together with the source runs' entries that sort between
// them. span must be sorted by key and not empty.
func (r *rewrite) apply(span []edit) error {
	if err := r.skipTo(span[0].key()); err != nil {
		return err
	}

	for len(span) > 0 {
		next := span[0].entry
		sourceComesFirst := len(r.sources) > 0 && bytes.Compare(r.nextSourceEntry().key(), next.key()) < 0
		if sourceComesFirst {
			next = r.nextSourceEntry() // putAndAdvance moves the sources past it
		} else {
			span = span[1:]
		}

		if err := r.putAndAdvance(next); err != nil {
			return err
		}
	}
	return nil
}

// putAndAdvance makes newEntry, a row or a tombstone, the only version of its key in the runs that are being merged. It
// removes the key from all of them, and writes newEntry to the oldest, the target. Successive keys must ascend.
func (r *rewrite) putAndAdvance(newEntry entry) error {
	key := newEntry.key()
	dropFromRun := func(cur *runCursor) error { return r.writerOf(cur).dropEntry() }
	if err := r.sources.advancePast(key, dropFromRun); err != nil {
		return err
	}

	target := r.targetWriter()
	if err := target.skipTo(key); err != nil {
		return err
	}
	return target.putAtCursor(newEntry)
}

// putAtCursor writes newEntry, a row or a deletion mark (tombstone), at the writer's position in its sorted run. It
// replaces the current entry if their keys are equal, and otherwise goes before it.
func (w *runWriter) putAtCursor(newEntry entry) error {
	// A tombstone only serves to hide its key in older runs, so the table's oldest run needs none.
	keep := newEntry.live() || w.runIndex > baseRun

	var err error
	switch {
	case w.entry == nil: // at the end of the run
	case bytes.Equal(w.entry.key(), newEntry.key()):
		err = w.dropEntry()
	case keep:
		err = w.openForRewrite() // an entry can be inserted only by rewriting its block
	}
	if err != nil {
		return err
	}

	if !keep {
		return nil
	}
	return w.write(newEntry)
}

// finish stores the remaining changes to each run of the merge.
func (r *rewrite) finish() error {
	for _, writer := range r.writers {
		if err := writer.finish(); err != nil {
			return err
		}
	}
	return nil
}

package tree

import (
	"bytes"
	"slices"
	"sync"
	"sync/atomic"
)

const (
	minRangeTombstones = 1024 // fewer are cheaper to skip than to remove
	maxDeletedRanges   = 1024
)

// deletedRange is a key range in which a scan found mostly tombstones.
type deletedRange struct {
	table       int
	first, last []byte
}

// deletedRanges collects ranges for Merge to compact. Otherwise every scan would skip the same tombstones again, until
// they hide a third of the table. The ranges are only hints: a later scan finds a forgotten one again.
type deletedRanges struct {
	eager atomic.Bool // set by StressRuns: any tombstone counts

	mu     sync.Mutex
	ranges []deletedRange
}

// addIfMostlyTombstones queues the key range of a finished scan for compaction, if the scan skipped many tombstones and
// found few live rows. It does nothing if d is nil.
func (d *deletedRanges) addIfMostlyTombstones(table int, scan *packedScan) {
	if d == nil || scan.tombstones <= 0 {
		return
	}

	const minTombstonesPerRow = 4
	threshold := max(minRangeTombstones, minTombstonesPerRow*scan.rows)
	if scan.tombstones < threshold && !d.eager.Load() { // only tests set eager
		return
	}

	// Copy the keys, which are valid only during the scan's transaction.
	d.add(deletedRange{
		table: table,
		first: bytes.Clone(scan.firstDeleted),
		last:  bytes.Clone(scan.lastDeleted),
	})
}

// add queues ranges, and drops those beyond maxDeletedRanges.
func (d *deletedRanges) add(ranges ...deletedRange) {
	d.mu.Lock()
	defer d.mu.Unlock()

	room := maxDeletedRanges - len(d.ranges)
	count := min(len(ranges), room)
	d.ranges = append(d.ranges, ranges[:count]...)
}

// take removes the ranges of the table that has waited longest, and returns them in key order.
func (d *deletedRanges) take() (taken []deletedRange) {
	d.mu.Lock()
	defer d.mu.Unlock()

	var rest []deletedRange
	for _, keyRange := range d.ranges {
		if keyRange.table == d.ranges[0].table {
			taken = append(taken, keyRange)
		} else {
			rest = append(rest, keyRange)
		}
	}
	d.ranges = rest

	slices.SortFunc(taken, func(a, b deletedRange) int { return bytes.Compare(a.first, b.first) })
	return taken
}

// compactDeleted merges about maxBytes of the ranges in t.rangesToCompact into the base run (the oldest) of one table,
// and reports whether it did. It runs an Update, so the caller must not hold t.writer.
func (t *Tree) compactDeleted(maxBytes int) (compacted bool, err error) {
	ranges := t.rangesToCompact.take()
	if len(ranges) == 0 {
		return false, nil
	}

	err = t.UpdatePaced(func(tx *Tx) error {
		packed, err := tx.packed(ranges[0].table)
		if err != nil {
			return err
		}
		if packed == nil {
			return nil // the table has no runs
		}

		stepBytes := min(maxBytes, t.packing.maxMergeStepBytes)
		return packed.compact(ranges, stepBytes)
	})
	return err == nil, err
}

// compact removes the tombstones in the given key ranges, which must be sorted. It stops after about maxBytes, and
// requeues the unfinished ranges.
//
// A table is a stack of sorted runs, as in an LSM tree, and a tombstone hides a row in an older run. Merging a range of
// all runs into the oldest one therefore drops both.
func (p *packedTx) compact(ranges []deletedRange, maxBytes int) (err error) {
	guard := p.src.beginGuardedRead() // a bad page can cause a panic
	defer guard.recoverAsCorruption(&err)

	p.manifestChanged = true // makes the commit store the runs' new sizes
	merge := p.newMergeIntoOldest(len(p.runs))
	for i, keyRange := range ranges {
		if err := merge.skipTo(keyRange.first); err != nil {
			return err
		}

		done, err := merge.mergeThrough(keyRange.last, maxBytes)
		if err != nil {
			return err
		}
		if !done {
			p.tx.tree.rangesToCompact.add(ranges[i:]...)
			break
		}
	}

	return merge.finish()
}

package checkpoint

import (
	"bytes"
	"cmp"
	"slices"
	"time"

	"qserver/storage/queue"
	"qserver/storage/schema"
	"qserver/storage/tree"
)

// Bounds of one SweepDedup. They let it keep up with the IDs of one batch.
const (
	dedupSweepReads   = 8 * maxBatchRows
	dedupSweepDeletes = 2 * maxBatchRows
	dedupRowBytes     = writeOverhead + 22
)

// addDedup collects the hash of a record's dedup ID in b.dedup for putDedup, unless the ID has already expired.
func (b *batch) addDedup(op *queue.Op) {
	if op.DedupUntil <= b.expiredUpTo {
		return
	}

	q := b.queues[op.Queue]
	hash := queue.HashDedup(q.Name, op.Dedup)
	b.dedup = append(b.dedup, schema.DedupHashRow{Hash: hash, Until: op.DedupUntil})
	b.writtenBytes += dedupRowBytes

	if inBatch, until, isMember := op.MemberDedup(hash); isMember {
		b.dedup = append(b.dedup, schema.DedupHashRow{Hash: inBatch, Until: until})
		b.writtenBytes += dedupRowBytes
	}
}

// sortDedup sorts rows by hash, in place. Of several rows with the same hash, it keeps the one that expires last.
func sortDedup(rows []schema.DedupHashRow) []schema.DedupHashRow {
	slices.SortFunc(rows, func(a, b schema.DedupHashRow) int {
		if byHash := bytes.Compare(a.Hash[:], b.Hash[:]); byHash != 0 {
			return byHash
		}
		return cmp.Compare(b.Until, a.Until) // latest first, because CompactFunc keeps the first
	})

	return slices.CompactFunc(rows, func(a, b schema.DedupHashRow) bool { return a.Hash == b.Hash })
}

// putDedup writes sorted dedup IDs to the tree, and adds them to the Bloom filters in memory. If the transaction fails,
// the filters need no rollback, because extra bits only cause false positives.
func (f *File) putDedup(tx *tree.Tx, rows []schema.DedupHashRow) error {
	var value []byte
	for i, row := range rows {
		value = schema.AppendDedupHash(value[:0], row)
		if err := tx.Put(schema.DedupHashes, rows[i].Hash[:], value); err != nil {
			return err
		}

		f.dedup.add(row)
	}
	return nil
}

// DedupUntil returns the end of an ID's window in Unix ms, or 0 if the tree does not have the ID. It may block on the
// disk. It needs no lock.
func (f *File) DedupUntil(hash queue.DedupHash) (until int64, err error) {
	err = f.View(func(view *tree.View) error {
		until, err = f.dedupUntil(view, hash)
		return err
	})

	f.dropPagesLater()
	return until, err
}

// dropPagesLater makes the next SweepDedup release the pages of the tree's file that a lookup has made resident.
func (f *File) dropPagesLater() { f.hasPagesToDrop.Store(true) }

// dedupUntil returns when the dedup ID with this hash expires, in Unix ms, or 0 if view does not have it.
func (f *File) dedupUntil(view *tree.View, hash queue.DedupHash) (int64, error) {
	value, found, err := view.Get(schema.DedupHashes, hash[:])
	if !found {
		return 0, err
	}

	row, err := schema.DecodeDedupHash(hash[:], value)
	if err != nil {
		return 0, f.corruptError("dedup hash row", err)
	}
	return row.Until, nil
}

// restoreDedup allocates the shards if the table DedupHashes has any row. SweepDedup builds their Bloom filters later,
// so that the startup time does not depend on the number of IDs.
func (f *File) restoreDedup(view *tree.View) error {
	allocateShardsAndStop := func(_, _ []byte) error {
		f.dedup.shards = make([]dedupShard, shardCount)
		return tree.ErrStop
	}
	return view.ScanIntact(schema.DedupHashes, nil, nil, allocateShardsAndStop, f.logCorrupt)
}

// dedupSweep is the state of one SweepDedup.
type dedupSweep struct {
	now            int64
	maxFilterBytes int64 // of one filter
	maxDeletes     int
	rowsRead       int
	live           []schema.DedupHashRow // of the current shard
	expired        []queue.DedupHash
}

// SweepDedup deletes some expired dedup IDs from the tree, and reports whether more work may be due. The IDs are
// divided by hash into shards, each with a Bloom filter in memory, which is rebuilt when its shard is swept.
//
// filterBytes is the approximate limit for all filters together, and now is in Unix ms. SweepDedup must not run
// concurrently with another write to f. Corruption is logged instead of returned.
func (f *File) SweepDedup(now, filterBytes int64) (more bool, err error) {
	if f.sweepPause.active() {
		return false, nil
	}

	sweep := dedupSweep{
		now:            now,
		maxFilterBytes: filterBytes / shardCount,
		maxDeletes:     min(dedupSweepDeletes, int(f.maxBytes/dedupRowBytes)),
	}

	// Find the expired IDs.
	began := time.Now()
	sweptShards, more, sweepErr := f.sweepDueShards(&sweep)

	// Reading the memory-mapped file makes its pages resident. Drop them on return if this sweep has read any, or if
	// a lookup has since the last sweep.
	readByLookup := f.hasPagesToDrop.Swap(false)
	if readByLookup || sweep.rowsRead > 0 {
		defer f.DropPages()
	}

	// Delete the IDs that were found, even if some shard could not be read.
	deleteErr := f.deleteDedup(sweep.expired)
	if err := cmp.Or(deleteErr, sweepErr); err != nil {
		f.sweepPause.noteAttempt(began, err)
		f.dedup.retryLater(sweptShards, now)
		return false, f.ignoreCorruption(err)
	}
	return more, nil
}

// sweepDueShards sweeps the shards that need it, each at most once, starting where the previous call stopped. more
// reports that sweep reached its bounds first. An error does not keep the other shards from being swept.
func (f *File) sweepDueShards(sweep *dedupSweep) (swept []int, more bool, firstErr error) {
	for range f.dedup.shards {
		if sweep.rowsRead >= dedupSweepReads || len(sweep.expired) == sweep.maxDeletes {
			return swept, true, firstErr
		}

		i := f.dedup.next
		f.dedup.next = (i + 1) % shardCount
		if !f.dedup.shards[i].needsSweep(sweep.now) {
			continue
		}

		swept = append(swept, i)
		err := f.sweepShard(sweep, i)
		if firstErr == nil {
			firstErr = err
		}
	}
	return swept, false, firstErr
}

// sweepShard reads the dedup IDs of shard i, which is one range of their hashes. It rebuilds the shard's Bloom filter
// from the unexpired ones, and adds the others to sweep.expired for the caller to delete. If they do not all fit, the
// shard will be swept again. The caller must hold the writer lock (see File).
func (f *File) sweepShard(sweep *dedupSweep, i int) error {
	allExpiredFit, err := f.scanShard(sweep, i)
	if err != nil {
		return err
	}

	// A Bloom filter cannot forget an ID, so build a new one.
	shard := newShard(len(sweep.live), sweep.maxFilterBytes, sweep.now)
	for _, row := range sweep.live {
		shard.add(row)
	}
	if !allExpiredFit {
		// Declare the filter full, so that needsSweep chooses this shard again for the remaining IDs.
		shard.addsBeforeSweep = 0
	}

	f.dedup.replace(i, shard)
	return nil
}

// scanShard sets sweep.live to the unexpired IDs of shard i, and adds as many of the others to sweep.expired as fit.
func (f *File) scanShard(sweep *dedupSweep, i int) (allExpiredFit bool, err error) {
	sweep.live = sweep.live[:0]
	allExpiredFit = true

	collectRow := func(key, value []byte) error {
		sweep.rowsRead++
		row, err := schema.DecodeDedupHash(key, value)
		if err != nil {
			return f.ignoreCorruption(f.corruptError("dedup hash row", err))
		}

		switch {
		case row.Until > sweep.now:
			sweep.live = append(sweep.live, row)
		case len(sweep.expired) < sweep.maxDeletes:
			sweep.expired = append(sweep.expired, row.Hash)
		default:
			allExpiredFit = false
		}
		return nil
	}

	err = f.View(func(view *tree.View) error {
		return view.ScanIntact(schema.DedupHashes, shardStart(i), shardStart(i+1), collectRow, f.logCorrupt)
	})
	return allExpiredFit, err
}

// deleteDedup deletes the rows of these hashes. The caller must hold the writer lock (see File).
func (f *File) deleteDedup(hashes []queue.DedupHash) error {
	if len(hashes) == 0 {
		return nil
	}

	err := f.Update(func(tx *tree.Tx) error {
		for i := range hashes {
			if err := tx.Discard(schema.DedupHashes, hashes[i][:]); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return err
	}

	// Deleted rows keep their space until the tree merges its sorted runs.
	writtenBytes := len(hashes) * dedupRowBytes
	f.advanceMerges(writtenBytes)
	return nil
}

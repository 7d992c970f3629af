package checkpoint

import (
	"encoding/binary"
	"math"
	"sync"

	"qserver/internal/bloom"
	"qserver/storage/queue"
	"qserver/storage/schema"
)

const (
	shardBits  = 10
	shardCount = 1 << shardBits

	minAddsBeforeSweep = 32     // minimum number of IDs that a shard accepts between two sweeps
	sweepPeriod        = 60_000 // ms: timed sweeps run at multiples of it, so that shards share a transaction
	sweepDelayPerID    = 100    // ms per ID between a shard's timed sweeps, which limits them to 10,000 rows/s in total
)

// dedupShards summarizes the table DedupHashes in memory, by ranges of hashes. Only the holder of the writer lock (see
// File) changes it, and may therefore read it without mu.
type dedupShards struct {
	mu     sync.Mutex   // guards shards and their filters; never held during I/O
	shards []dedupShard // nil: the table is empty
	next   int          // where the next sweep starts
}

// dedupShard describes one range. The zero value is a range that has not been read yet.
type dedupShard struct {
	filter          bloom.Filter
	addsBeforeSweep int   // IDs that may be added before the filter must be rebuilt
	firstExpiry     int64 // Unix ms of the first expiry
	noSweepBefore   int64 // Unix ms before which expiry does not cause a sweep
}

// newShard returns an empty shard for idCount dedup IDs plus headroom, with a Bloom filter of at most
// maxFilterBytes. A larger shard takes longer to sweep for expired IDs, so it is swept less often. now is in Unix ms.
func newShard(idCount int, maxFilterBytes, now int64) dedupShard {
	capacity := idCount + idCount/2 + minAddsBeforeSweep

	return dedupShard{
		filter:          bloom.New(capacity, maxFilterBytes),
		addsBeforeSweep: capacity,
		firstExpiry:     math.MaxInt64,
		noSweepBefore:   now + int64(idCount)*sweepDelayPerID,
	}
}

// add sets a dedup ID's bits in the shard's Bloom filter, if that has been built, and updates when the shard needs its
// next sweep.
func (s *dedupShard) add(row schema.DedupHashRow) {
	s.filter.Add(filterHash(row.Hash))
	s.addsBeforeSweep--
	s.firstExpiry = min(s.firstExpiry, row.Until)
}

// needsSweep reports whether the shard needs a sweep: its filter is full or not built yet, or it has expired IDs and
// noSweepBefore has passed.
func (s *dedupShard) needsSweep(now int64) bool {
	if s.addsBeforeSweep <= 0 {
		return true
	}

	// Round the time down, so that several shards come due together and share a transaction.
	periodStart := now - now%sweepPeriod
	dueAt := max(s.firstExpiry, s.noSweepBefore)
	return dueAt <= periodStart
}

// shardOf returns the index of the shard that covers hash, which is its first shardBits bits.
func shardOf(hash queue.DedupHash) int {
	prefix := binary.BigEndian.Uint16(hash[:])
	return int(prefix >> (16 - shardBits))
}

// shardStart returns the first key of a shard, or nil for the end of the table.
func shardStart(i int) []byte {
	if i == shardCount {
		return nil
	}

	prefix := uint16(i << (16 - shardBits)) // the index fills the top bits: shard 1 starts at 0x0040
	return binary.BigEndian.AppendUint16(nil, prefix)
}

// add records a dedup ID in the shard that covers its hash.
func (d *dedupShards) add(row schema.DedupHashRow) {
	d.mu.Lock()
	defer d.mu.Unlock()

	// Create the shards on first use: empty, and with no delay before their first sweep.
	const (
		noIDs         = 0
		noFilterLimit = math.MaxInt
		unixEpoch     = 0
	)
	for len(d.shards) < shardCount {
		d.shards = append(d.shards, newShard(noIDs, noFilterLimit, unixEpoch))
	}

	shard := &d.shards[shardOf(row.Hash)]
	shard.add(row)
}

func (d *dedupShards) replace(i int, shard dedupShard) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.shards[i] = shard
}

// retryLater schedules another sweep for expired IDs in these shards, at least sweepPeriod after now (Unix ms).
func (d *dedupShards) retryLater(shards []int, now int64) {
	for _, i := range shards {
		shard := &d.shards[i]
		shard.addsBeforeSweep = max(shard.addsBeforeSweep, minAddsBeforeSweep) // at 0, it would be swept at once
		shard.firstExpiry = now                                                // expired IDs may be left
		shard.noSweepBefore = now + sweepPeriod
	}
}

// MayHaveDedup reports whether the tree may have an unexpired dedup ID with this hash. Only false is certain. It does
// no I/O, and is valid after Restore.
func (f *File) MayHaveDedup(hash queue.DedupHash) bool {
	dedup := &f.dedup
	dedup.mu.Lock()
	defer dedup.mu.Unlock()

	if dedup.shards == nil {
		return false // the table is empty
	}

	shard := &dedup.shards[shardOf(hash)]
	return shard.filter.MayHave(filterHash(hash))
}

// filterHash returns the part of hash that a shard's filter uses. It omits the first bytes, which select the shard.
func filterHash(hash queue.DedupHash) uint64 { return binary.BigEndian.Uint64(hash[4:]) }

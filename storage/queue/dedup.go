package queue

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
)

// DedupHash identifies a dedup ID of a queue. It covers the queue's name and not its number, so an ID outlives an empty
// queue.
type DedupHash [16]byte

// HashDedup returns the hash of a dedup ID. The function is part of the on-disk format.
func HashDedup(queueName string, id []byte) DedupHash {
	buf := make([]byte, 0, 256)
	buf = binary.BigEndian.AppendUint32(buf, uint32(len(queueName))) // tells "ab"+"c" from "a"+"bc"
	buf = append(buf, queueName...)
	buf = append(buf, id...)

	sum := sha256.Sum256(buf)
	return DedupHash(sum[:])
}

// freshDedup holds dedup IDs from their proposal until a checkpoint has written them. Times are Unix ms.
type freshDedup struct {
	expiryByHash map[DedupHash]int64
	applied      []appliedDedup // in log order
	watches      map[DedupHash]dedupWatch
}

type appliedDedup struct {
	hash  DedupHash
	until int64
	lsn   uint64
}

// dedupWatch records the enqueues of one ID while sessions look it up in the tree. See Index.WatchDedup.
type dedupWatch struct {
	readers int
	until   int64
}

// bytes returns the approximate memory of the applied IDs. It leaves out staged IDs, which no checkpoint could free.
func (d *freshDedup) bytes() int64 {
	const bytesPerID = 96
	return int64(len(d.applied)) * bytesPerID
}

// add remembers the hash of a dedup ID at least until the given time, in Unix ms.
func (d *freshDedup) add(hash DedupHash, until int64) {
	if d.expiryByHash == nil {
		d.expiryByHash = make(map[DedupHash]int64)
	}
	d.expiryByHash[hash] = max(d.expiryByHash[hash], until)

	// Tell the sessions that are looking this ID up on disk, since their read may miss it.
	if watch, ok := d.watches[hash]; ok {
		watch.until = max(watch.until, until)
		d.watches[hash] = watch
	}
}

// remove deletes an ID unless it has been renewed.
func (d *freshDedup) remove(hash DedupHash, until int64) {
	if d.expiryByHash[hash] == until {
		delete(d.expiryByHash, hash)
	}
}

// release drops from memory the dedup IDs that a checkpoint up to lsn has written to disk. It drops at most budget of
// them. done is false if that was used up, so that more may remain.
func (d *freshDedup) release(lsn uint64, budget int) (done bool) {
	for budget > 0 && len(d.applied) > 0 {
		oldest := d.applied[0]
		if oldest.lsn > lsn {
			break
		}

		d.remove(oldest.hash, oldest.until)
		d.applied = d.applied[1:]
		budget--
	}

	if len(d.applied) == 0 && len(d.expiryByHash) == 0 {
		d.applied = nil
		d.expiryByHash = nil // a map never shrinks
	}
	return budget > 0
}

// rememberAndCopy remembers a dedup ID, if there is one. It returns a copy, because the caller may reuse its buffer
// before the Op is applied.
func (d *freshDedup) rememberAndCopy(q *Queue, dedup []byte, until int64) []byte {
	if len(dedup) > 0 {
		d.add(HashDedup(q.Name, dedup), until)
	}
	return bytes.Clone(dedup)
}

// applyDedup remembers the dedup ID of a logged enqueue, so that a repeat of that enqueue is detected.
func (ix *Index) applyDedup(q *Queue, op *Op) {
	fresh := &ix.freshDedup
	hash := HashDedup(q.Name, op.Dedup)

	// Keep the ID in memory until a checkpoint has written op to disk: see release.
	fresh.addApplied(hash, op.DedupUntil, op.LSN)
	if inBatch, until, isMember := op.MemberDedup(hash); isMember {
		fresh.addApplied(inBatch, until, op.LSN)
	}
}

// addApplied is add for an ID from the applied record at lsn.
func (d *freshDedup) addApplied(hash DedupHash, until int64, lsn uint64) {
	d.add(hash, until)
	d.applied = append(d.applied, appliedDedup{hash: hash, until: until, lsn: lsn})
}

// DuplicateInMemory reports whether the dedup ID with this hash is in memory and has not expired. If the result is
// false, the caller must also check the tree.
func (ix *Index) DuplicateInMemory(hash DedupHash) bool {
	return ix.freshDedup.expiryByHash[hash] > ix.now
}

// WatchDedup starts to track enqueues of an ID while the caller reads the tree. A checkpoint could otherwise move the
// ID from the index to the tree behind the reader's back.
func (ix *Index) WatchDedup(hash DedupHash) {
	fresh := &ix.freshDedup
	if fresh.watches == nil {
		fresh.watches = make(map[DedupHash]dedupWatch)
	}

	watch := fresh.watches[hash]
	watch.readers++
	fresh.watches[hash] = watch
}

// UnwatchDedup ends one WatchDedup. If the ID was enqueued meanwhile, it returns the end of that window in Unix ms.
func (ix *Index) UnwatchDedup(hash DedupHash) (until int64) {
	fresh := &ix.freshDedup
	watch := fresh.watches[hash]

	watch.readers--
	if watch.readers == 0 {
		delete(fresh.watches, hash)
	} else {
		fresh.watches[hash] = watch
	}

	return watch.until
}

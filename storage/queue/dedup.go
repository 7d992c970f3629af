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
func HashDedup(name string, id []byte) DedupHash {
	b := binary.BigEndian.AppendUint32(make([]byte, 0, 256), uint32(len(name)))
	sum := sha256.Sum256(append(append(b, name...), id...))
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
func (d *freshDedup) bytes() int64 { return int64(len(d.applied)) * 96 }

// add remembers the dedup ID with the hash h at least until the given time, in Unix ms.
func (d *freshDedup) add(h DedupHash, until int64) {
	if d.expiryByHash == nil {
		d.expiryByHash = make(map[DedupHash]int64)
	}
	d.expiryByHash[h] = max(d.expiryByHash[h], until)

	// Tell the sessions that are looking this ID up on disk, since their read may miss it.
	if w, ok := d.watches[h]; ok {
		d.watches[h] = dedupWatch{readers: w.readers, until: max(w.until, until)}
	}
}

// remove deletes an ID unless it has been renewed.
func (d *freshDedup) remove(h DedupHash, until int64) {
	if d.expiryByHash[h] == until {
		delete(d.expiryByHash, h)
	}
}

// release drops from memory the dedup IDs that a checkpoint up to lsn has written to disk. It drops at most budget of
// them. done is false if that was used up, so that more may remain.
func (d *freshDedup) release(lsn uint64, budget int) (done bool) {
	for ; budget > 0 && len(d.applied) > 0 && d.applied[0].lsn <= lsn; budget-- {
		d.remove(d.applied[0].hash, d.applied[0].until)
		d.applied = d.applied[1:]
	}

	if len(d.applied)+len(d.expiryByHash) == 0 {
		d.applied, d.expiryByHash = nil, nil // a map never shrinks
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

// applyDedup remembers the ID by which repeats of the enqueue op are detected, once the log has op.
func (ix *Index) applyDedup(q *Queue, op *Op) {
	d := &ix.freshDedup
	h := HashDedup(q.Name, op.Dedup)

	// Older data formats keep their IDs in legacyDedup, so move it there. A proposal always puts the ID in freshDedup,
	// because the format may be upgraded before its record is applied.
	if ix.Format() < Format3 {
		d.remove(h, op.DedupUntil)
		ix.legacyDedup.add(q.Num, op.Dedup, op.DedupUntil)
		return
	}

	d.add(h, op.DedupUntil)
	d.applied = append(d.applied, appliedDedup{h, op.DedupUntil, op.LSN})
}

// DuplicateInMemory reports whether the dedup ID id, whose hash is h, is in memory and has not expired. From format 3
// on, the caller must also check the tree if the result is false. q is nil if the queue does not exist.
func (ix *Index) DuplicateInMemory(q *Queue, id []byte, h DedupHash) bool {
	if ix.freshDedup.expiryByHash[h] > ix.now {
		return true
	}
	return q != nil && ix.legacyDedup.bytes > 0 && ix.legacyDedup.seen(q.Num, id, ix.now)
}

// WatchDedup starts to track enqueues of an ID while the caller reads the tree. A checkpoint could otherwise move the
// ID from the index to the tree behind the reader's back.
func (ix *Index) WatchDedup(h DedupHash) {
	d := &ix.freshDedup
	if d.watches == nil {
		d.watches = make(map[DedupHash]dedupWatch)
	}
	w := d.watches[h]
	w.readers++
	d.watches[h] = w
}

// UnwatchDedup ends one WatchDedup. If the ID was enqueued meanwhile, it returns the end of that window in Unix ms.
func (ix *Index) UnwatchDedup(h DedupHash) (until int64) {
	d := &ix.freshDedup
	w := d.watches[h]
	w.readers--
	if w.readers == 0 {
		delete(d.watches, h)
	} else {
		d.watches[h] = w
	}
	return w.until
}

package queue

// dedupTable holds the dedup IDs of formats 1 and 2, which the tree cannot look up, until they expire or are migrated.
type dedupTable struct {
	expiryByKey map[string]int64
	order       sortedSet[dedupItem] // by time: queues may differ in how long they remember
	bytes       int64
}

type dedupItem struct {
	key   string
	until int64
}

func newDedupTable() dedupTable {
	less := func(a, b dedupItem) bool {
		if a.until != b.until {
			return a.until < b.until
		}
		return a.key < b.key
	}

	return dedupTable{expiryByKey: make(map[string]int64), order: newSortedSet(less)}
}

// dedupEntryOverhead is the memory of an entry of a dedupTable without its key, in bytes.
const dedupEntryOverhead = 96

// dedupKey returns the table's key for a dedup ID: the queue's number in four big-endian bytes, followed by the ID.
func dedupKey(queue uint32, key []byte) string {
	buf := make([]byte, 0, 64)
	buf = append(buf, byte(queue>>24), byte(queue>>16), byte(queue>>8), byte(queue))
	return string(append(buf, key...))
}

// add remembers a dedup ID of a queue until the given time, in Unix ms.
func (d *dedupTable) add(queue uint32, key []byte, until int64) {
	tableKey := dedupKey(queue, key)
	if _, exists := d.expiryByKey[tableKey]; !exists {
		d.bytes += int64(len(tableKey)) + dedupEntryOverhead
	}

	d.expiryByKey[tableKey] = until
	d.order.Load(dedupItem{key: tableKey, until: until}) // inserts; fastest for items that arrive in order
}

// seen reports whether the queue has a dedup ID that equals key and has not expired at now, in Unix ms.
func (d *dedupTable) seen(queue uint32, key []byte, now int64) bool {
	return d.expiryByKey[dedupKey(queue, key)] > now
}

// PruneDedup removes the expired dedup IDs of formats 1 and 2.
func (ix *Index) PruneDedup() { ix.legacyDedup.prune(ix.now) }

// prune removes the IDs that have expired by now, in Unix ms.
func (d *dedupTable) prune(now int64) {
	for {
		first, ok := d.order.Min()
		if !ok || first.until > now {
			return
		}
		d.order.PopMin()

		renewed := d.expiryByKey[first.key] != first.until
		if !renewed {
			delete(d.expiryByKey, first.key)
			d.bytes -= int64(len(first.key)) + dedupEntryOverhead
		}
	}
}

// RestoreDedup adds a dedup ID of format 1 or 2 that was read from the tree. It expires at until, in Unix ms.
func (ix *Index) RestoreDedup(queue uint32, key []byte, until int64) {
	ix.legacyDedup.add(queue, key, until)
}

// LegacyDedupBytes returns the memory used by the dedup IDs of formats 1 and 2.
func (ix *Index) LegacyDedupBytes() int64 { return ix.legacyDedup.bytes }

// DropLegacyDedup frees the dedup IDs of formats 1 and 2. The tree must have migrated all of them.
func (ix *Index) DropLegacyDedup() {
	if ix.legacyDedup.bytes > 0 && ix.Format() >= Format3 {
		ix.legacyDedup = newDedupTable()
	}
}

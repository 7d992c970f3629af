package cluster

import (
	"github.com/hashicorp/raft"

	"qserver/storage/ulog"
)

// entries is the in-memory index of the Raft log. Its entries have consecutive indexes, and the data of the newest ones
// is cached. Callers of its methods hold entryLog.mu, except while the log is being opened or checked.
type entries struct {
	first          uint64 // index of list[0]
	list           []entry
	diskBytes      int64 // approximate size of all entries on disk
	firstCached    int   // position in list before which no data is cached
	cachedBytes    int64 // bytes of cached data
	maxCachedBytes int64 // the limit for cachedBytes
}

// entry describes one entry of the Raft log, and where it is stored.
type entry struct {
	term uint64
	lsn  uint64     // LSN of its record in entryLog.ulog, unrelated to the store's LSNs
	at   ulog.Place // location of its data on disk
	data []byte     // nil: on disk only
	size uint32
	sum  uint32
	kind raft.LogType
}

// entryCost is the approximate overhead of an entry on disk, in bytes.
const entryCost = 100

// cost returns the approximate number of bytes that the entry takes on disk.
func (e *entry) cost() int64 { return int64(e.size) + entryCost }

// next returns the index after the last entry.
func (t *entries) next() uint64 { return t.first + uint64(len(t.list)) }

// has reports whether there is an entry with this index.
func (t *entries) has(index uint64) bool { return index >= t.first && index < t.next() }

// put stores newEntry at index as the new last entry, replacing all entries from that index on. If index is neither in
// the list nor directly after it, the list is cleared first. Old data is evicted from the cache as needed.
func (t *entries) put(index uint64, newEntry entry) {
	if !t.has(index) && index != t.next() {
		t.clear()
	}
	if len(t.list) == 0 {
		t.first = index
	}

	t.truncate(int(index - t.first))
	t.list = append(t.list, newEntry)
	t.diskBytes += newEntry.cost()
	t.cachedBytes += int64(cap(newEntry.data))

	// Evict the oldest data first, but never that of the new entry.
	for t.cachedBytes > t.maxCachedBytes && t.firstCached < len(t.list)-1 {
		t.evict(t.firstCached)
		t.firstCached++
	}
}

// clear removes all entries.
func (t *entries) clear() { t.truncate(0) }

// truncate removes all but the first count entries.
func (t *entries) truncate(count int) {
	t.subtract(t.list[count:])
	clear(t.list[count:]) // for the garbage collector

	t.list = t.list[:count]
	t.firstCached = min(t.firstCached, count)
}

// drop removes the first count entries.
func (t *entries) drop(count int) {
	t.subtract(t.list[:count])

	// Move the remaining entries to the front, and clear the vacated slots for the garbage collector.
	remaining := copy(t.list, t.list[count:])
	clear(t.list[remaining:])
	t.list = t.list[:remaining]

	t.first += uint64(count)
	t.firstCached = max(0, t.firstCached-count)
}

// subtract takes entries that are about to be removed out of the byte counts.
func (t *entries) subtract(removed []entry) {
	for i := range removed {
		t.diskBytes -= removed[i].cost()
		t.cachedBytes -= int64(cap(removed[i].data))
	}
}

// evict drops the cached data of list[i], which leaves it only on disk.
func (t *entries) evict(i int) {
	t.cachedBytes -= int64(cap(t.list[i].data))
	t.list[i].data = nil
}

// sizeAfter returns the total data size and the number of the entries after index.
func (t *entries) sizeAfter(index uint64) (bytes int64, count int) {
	for i, entry := range t.list {
		entryIndex := t.first + uint64(i)
		if entryIndex > index {
			bytes += int64(entry.size)
			count++
		}
	}
	return bytes, count
}

// countToDrop returns how many of the oldest entries must be dropped to leave at most keepBytes bytes and maxEntries
// entries. It never counts the last entry, or one after the index `to`.
func (t *entries) countToDrop(to uint64, keepBytes int64) (count int) {
	remainingBytes := t.diskBytes
	for count < len(t.list)-1 {
		index := t.first + uint64(count)
		remainingEntries := len(t.list) - count
		withinLimits := remainingBytes <= keepBytes && remainingEntries <= maxEntries
		if index > to || withinLimits {
			break
		}

		remainingBytes -= t.list[count].cost()
		count++
	}
	return count
}

// syncedTo returns the Raft index up to which entries are durable, given that the log is fsynced up to lsn. It returns
// 0 if no entry was ever added.
func (t *entries) syncedTo(lsn uint64) uint64 {
	if t.first == 0 {
		return 0
	}

	// Skip the entries at the end that are not fsynced yet.
	syncedCount := len(t.list)
	for syncedCount > 0 && t.list[syncedCount-1].lsn > lsn {
		syncedCount--
	}

	return t.first + uint64(syncedCount) - 1
}

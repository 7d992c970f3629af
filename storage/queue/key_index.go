package queue

import "hash/maphash"

// keyIndex has the keyed messages in memory, from their proposal until their removal is proposed.
type keyIndex struct {
	items sortedSet[keyItem] // nil until the first key
	seed  maphash.Seed

	evictions uint64 // of keyed messages: nothing else makes one cold
}

// keyItem sorts the messages of one key together, newest first.
type keyItem struct {
	hash, id uint64
	msg      *Message
	checked  uint64 // evictions + 1 when the tree was seen to have no newer cold message with this key
}

// keyCost is the memory of a keyItem in a node that is half empty.
const keyCost = 72

// less orders items by the hash of their job key, and the newest message first among equal hashes.
func (a keyItem) less(b keyItem) bool {
	if a.hash != b.hash {
		return a.hash < b.hash
	}
	return a.id > b.id
}

// hash returns the hash of a job key in q. It includes the queue's number, because all queues share the index.
func (k *keyIndex) hash(q *Queue, key string) uint64 {
	return maphash.String(k.seed, key) + uint64(q.Num)
}

// add indexes msg by its job key, if it has one.
func (k *keyIndex) add(msg *Message) {
	if msg.Key() == "" {
		return
	}

	if k.items == nil {
		k.items = newSortedSet(keyItem.less)
		k.seed = maphash.MakeSeed()
	}

	hash := k.hash(msg.queue, msg.Key())
	k.items.Set(keyItem{hash: hash, id: msg.ID, msg: msg})
}

// remove takes msg out of the index of job keys, if it is there.
func (k *keyIndex) remove(msg *Message) {
	if msg.Key() == "" || k.items == nil {
		return
	}

	hash := k.hash(msg.queue, msg.Key())
	item, ok := k.items.Delete(keyItem{hash: hash, id: msg.ID})
	if ok && item.msg != msg {
		k.items.Set(item) // msg was redriven within its queue, and the entry belongs to the new Message
	}
}

// eachNewestFirst calls visit for the messages of q that have this job key and an ID less than belowID, until visit
// returns false.
func (k *keyIndex) eachNewestFirst(q *Queue, key string, belowID uint64, visit func(keyItem) bool) {
	if k.items == nil {
		return
	}

	// Items with the same hash are sorted by descending ID, so ascending visits the newest first.
	hash := k.hash(q, key)
	start := keyItem{hash: hash, id: belowID - 1}
	ascend(k.items, start, func(item keyItem) bool {
		if item.hash != hash {
			return false
		}

		hashCollision := item.msg.queue != q || item.msg.Key() != key
		if hashCollision || q.isPurged(item.msg.stamp()) {
			return true
		}

		return visit(item)
	})
}

// newest returns the newest message in memory that has an ID less than belowID and that search is looking for, or the
// zero item. now is in Unix ms.
func (k *keyIndex) newest(q *Queue, search *KeySearch, belowID uint64, now int64, batches *batchTable) (found keyItem) {
	k.eachNewestFirst(q, search.Key, belowID, func(item keyItem) (more bool) {
		canceled := batches.cancels(item.msg.fields.batch(), q.Num)
		if !search.Use.finds(item.msg, canceled, now) {
			return true
		}

		found = item
		return false
	})
	return found
}

// finds reports whether a search for this use finds msg, which has its key. canceled says that msg's batch is canceled.
// now is in Unix ms.
func (use KeyUse) finds(msg *Message, canceled bool, now int64) bool {
	if msg.state == Reserved {
		// A running job still occupies its key, even beyond its expiry. One that has had its ack, or whose batch is
		// canceled, does not, but can still be removed.
		occupiesKey := msg.reservation.heldBack == nil && !canceled
		return use == KeyToRemoveLive || (occupiesKey && (use == KeyToAdd || use == KeyToShow))
	}

	// The pending record of a worker's reply may extend the expiry. FindKey waits for that, except in an add.
	mayBeExtended := msg.awaitsRecord() && msg.reservation != nil && use != KeyToAdd
	hasExpired := msg.Expire != 0 && msg.Expire <= now
	return !canceled && (!hasExpired || mayBeExtended)
}

// hasNoNewerCold reports whether the disk is known to have no newer message with the item's job key. That holds from
// markNoNewerCold until any message with a key is evicted from memory.
func (k *keyIndex) hasNoNewerCold(item keyItem) bool { return item.checked > k.evictions }

// markNoNewerCold remembers that the disk has no newer message with the item's job key, to spare later searches a read.
func (k *keyIndex) markNoNewerCold(item keyItem) {
	item.checked = k.evictions + 1 // valid until the next eviction
	k.items.Set(item)
}

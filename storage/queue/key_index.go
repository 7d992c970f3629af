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

func (a keyItem) less(b keyItem) bool { return a.hash < b.hash || (a.hash == b.hash && a.id > b.id) }

func (k *keyIndex) hash(q *Queue, key string) uint64 {
	return maphash.String(k.seed, key) + uint64(q.Num)
}

func (k *keyIndex) add(msg *Message) {
	if msg.Key() == "" {
		return
	}
	if k.items == nil {
		k.items = newSortedSet(keyItem.less)
		k.seed = maphash.MakeSeed()
	}
	k.items.Set(keyItem{k.hash(msg.queue, msg.Key()), msg.ID, msg, 0})
}

func (k *keyIndex) remove(msg *Message) {
	if msg.Key() == "" || k.items == nil {
		return
	}
	if it, ok := k.items.Delete(keyItem{hash: k.hash(msg.queue, msg.Key()), id: msg.ID}); ok && it.msg != msg {
		k.items.Set(it) // msg was redriven within its queue, and the entry belongs to the new Message
	}
}

// eachNewestFirst calls use for the messages of q that have this key and an ID less than below, until use returns
// false.
func (k *keyIndex) eachNewestFirst(q *Queue, key string, below uint64, use func(keyItem) bool) {
	if k.items == nil {
		return
	}

	// Items with the same hash are sorted by descending ID, so ascending visits the newest first.
	hash := k.hash(q, key)
	ascend(k.items, keyItem{hash: hash, id: below - 1}, func(it keyItem) bool {
		if it.hash != hash {
			return false
		}
		hashCollision := it.msg.queue != q || it.msg.Key() != key
		if hashCollision || q.isPurged(it.msg.stamp()) {
			return true
		}
		return use(it)
	})
}

// newest returns the newest item with s.Key and an ID less than below, or the zero item. It ignores waiting messages
// that have expired at now (Unix ms), and reserved ones if s needs a waiting message.
func (k *keyIndex) newest(q *Queue, s *KeySearch, below uint64, now int64) (found keyItem) {
	k.eachNewestFirst(q, s.Key, below, func(it keyItem) (more bool) {
		matches := it.msg.Expire == 0 || it.msg.Expire > now
		if it.msg.state == Reserved {
			matches = s.Use == KeyToAdd || s.Use == KeyToShow
		}
		if matches {
			found = it
		}
		return !matches
	})
	return found
}

// hasNoNewerOnDisk reports whether the tree is still known to have no newer cold message with the item's key.
func (k *keyIndex) hasNoNewerOnDisk(it keyItem) bool { return it.checked > k.evictions }

func (k *keyIndex) markNoNewerOnDisk(it keyItem) {
	it.checked = k.evictions + 1
	k.items.Set(it)
}

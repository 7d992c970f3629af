package queue

import "slices"

// delayedSet holds the delayed messages that a queue has in memory, and finds the first by (due, id).
//
// Most fresh messages are evicted long before they are due, so sorting them all would be wasted. They are grouped by id
// instead, which is about the order in which they come and go, and only the first of each bucket is sorted. A small set
// has no buckets.
type delayedSet struct {
	items        sortedSet[delayedItem]   // messages read from the tree, and the first of each bucket
	buckets      map[uint64][]delayedItem // by id/idsPerBucket; the first item is the least
	messageCount int
}

const (
	idsPerBucket = 64
	smallSetLen  = 64 // up to this many messages, a set sorts them all
)

// delayedItem has a copy of its message's key, because a comparison through the pointer is a cache miss.
type delayedItem struct {
	due int64
	id  uint64
	msg *Message
}

func (a delayedItem) less(b delayedItem) bool {
	if a.due != b.due {
		return a.due < b.due
	}
	return a.id < b.id
}

func newDelayedSet() *delayedSet {
	return &delayedSet{items: newSortedSet(delayedItem.less)}
}

// bytes returns the memory that s uses beyond what messageCost counts. s may be nil.
func (s *delayedSet) bytes() int64 {
	if s == nil {
		return 0
	}
	return setCost + int64(len(s.buckets))*bucketCost
}

func (s *delayedSet) Len() int { return s.messageCount }

// Set adds msg, which must not be in the set. To save sorting, a large set collects new messages in unsorted buckets of
// neighboring IDs, and keeps only the earliest of each bucket in the sorted s.items.
func (s *delayedSet) Set(msg *Message) {
	s.messageCount++
	item := delayedItem{due: msg.Due, id: msg.ID, msg: msg}
	loadedFromDisk := !msg.isDirty()

	// Sorting is cheap in a small set, and for messages from disk, which are read in due order.
	if loadedFromDisk || s.messageCount <= smallSetLen {
		s.items.Load(item) // inserts like Set, but is faster for items that arrive in order
		return
	}

	if s.buckets == nil {
		s.buckets = make(map[uint64][]delayedItem)
	}
	key := msg.ID / idsPerBucket
	bucket := append(s.buckets[key], item)
	s.buckets[key] = bucket

	// If msg is now the earliest of its bucket, it goes to the bucket's front and represents it in s.items.
	if len(bucket) == 1 {
		s.items.Set(item)
		return
	}
	if first := bucket[0]; item.less(first) {
		s.items.Delete(first)
		s.items.Set(item)
		bucket[0] = item
		bucket[len(bucket)-1] = first
	}
}

// bucket returns the bucket for id and the message's index in it, or -1.
func (s *delayedSet) bucket(due int64, id uint64) ([]delayedItem, int) {
	bucket := s.buckets[id/idsPerBucket]
	i := slices.IndexFunc(bucket, func(item delayedItem) bool { return item.id == id && item.due == due })
	return bucket, i
}

// Delete removes msg, if it is in the set. A message is either in the sorted s.items or in an unsorted bucket, except
// that the earliest of each bucket is in both.
func (s *delayedSet) Delete(msg *Message) {
	bucket, i := s.bucket(msg.Due, msg.ID)
	inBucket := i >= 0
	earliestOfBucket := i == 0

	if !inBucket || earliestOfBucket {
		if found := s.deleteFromItems(msg); !found {
			return
		}
	}
	s.messageCount--

	if inBucket {
		bucket = s.deleteFromBucket(bucket, i)
	}
	if earliestOfBucket {
		s.indexEarliest(bucket) // the next earliest replaces msg in s.items
	}
}

// deleteFromBucket removes item i of bucket, fills the gap with the last item, and returns the shortened bucket.
func (s *delayedSet) deleteFromBucket(bucket []delayedItem, i int) []delayedItem {
	number := bucket[i].id / idsPerBucket

	last := len(bucket) - 1
	bucket[i] = bucket[last]
	bucket[last] = delayedItem{}
	return s.setBucket(number, bucket[:last])
}

// deleteFromItems removes msg from s.items. The earliest message needs no search.
func (s *delayedSet) deleteFromItems(msg *Message) (found bool) {
	if first, _ := s.Min(); first == msg {
		s.items.PopMin()
		return true
	}

	_, found = s.items.Delete(delayedItem{due: msg.Due, id: msg.ID})
	return found
}

// setBucket stores a bucket that has shrunk, and returns it.
func (s *delayedSet) setBucket(number uint64, bucket []delayedItem) []delayedItem {
	if len(bucket) == 0 {
		delete(s.buckets, number)
		return nil
	}

	if len(bucket) < cap(bucket)/4 {
		bucket = slices.Clone(bucket) // frees the unused capacity
	}
	s.buckets[number] = bucket
	return bucket
}

// indexEarliest moves the earliest item of bucket, if any, to its front, and adds it to the sorted s.items.
func (s *delayedSet) indexEarliest(bucket []delayedItem) {
	if len(bucket) == 0 {
		return
	}

	earliest := 0
	for i := range bucket {
		if bucket[i].less(bucket[earliest]) {
			earliest = i
		}
	}

	bucket[0], bucket[earliest] = bucket[earliest], bucket[0]
	s.items.Set(bucket[0])
}

// Get returns the message with the due time and id of key.
func (s *delayedSet) Get(key *Message) (*Message, bool) {
	if bucket, i := s.bucket(key.Due, key.ID); i >= 0 {
		return bucket[i].msg, true
	}

	item, ok := s.items.Get(delayedItem{due: key.Due, id: key.ID})
	return item.msg, ok
}

// Min returns the message that is due first, or false if the set is empty.
func (s *delayedSet) Min() (*Message, bool) {
	item, ok := s.items.Min()
	return item.msg, ok
}

// each calls use for every message, in no particular order.
func (s *delayedSet) each(use func(*Message)) {
	scan(s.items, func(item delayedItem) bool {
		use(item.msg)
		return true
	})

	for _, bucket := range s.buckets {
		for _, item := range bucket[1:] { // the first of each bucket is also in s.items
			use(item.msg)
		}
	}
}

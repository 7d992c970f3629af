package storage

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"qserver/storage/checkpoint"
	"qserver/storage/queue"
	"qserver/storage/settings"
)

// MessageGroup is the state of one message group.
type MessageGroup struct {
	Name     string
	Limit    settings.GroupLimit // the effective limit
	Ready    int64
	Partial  bool // Ready is a lower bound
	Reserved int64
	Full     bool     // its limit allows no further delivery
	HeldBy   *Message // the retry that holds an ordered group, without its body; nil: none
	Resting  bool     // group_rate allows no delivery now
}

const (
	groupCountBytes      = 128 << 20 // approximate read budget of one call of MessageGroups
	reservationsPerBatch = 5000      // looked at under one lock
)

// rankedGroup is a MessageGroup that is being put together.
type rankedGroup struct {
	MessageGroup
	hash          uint64
	retryID       uint64 // the ID of the message that holds the group, or 0
	estimatedSize int64  // its messages, or an estimate if there are too many to count
}

// heldByRetry reports whether g is an ordered group that delivers nothing until its failed message is retried.
func (g *rankedGroup) heldByRetry() bool { return g.retryID != 0 }

// MessageGroups returns up to limit groups of a queue, those with the most ready and reserved messages first. Up to
// half of the entries are set aside for groups that a retry holds, however small they are. complete reports that no
// other group has a ready or reserved message, or is held. The work does not grow with the backlog. Errors: ErrNotFound
// if the queue does not exist, ErrCorrupt.
func (s *Store) MessageGroups(name []byte, limit int) (groups []MessageGroup, complete bool, err error) {
	return s.messageGroups(name, limit, groupCountBytes)
}

// messageGroups lists up to limit message groups of a queue, the largest first, reading about budget bytes of the tree
// at most. complete is false if a group may have been left out.
//
// An ordered group is held, and delivers nothing, while its failed message waits for a retry. Up to half of the entries
// are kept for such groups, however small they are, and each is listed with that message.
func (s *Store) messageGroups(name []byte, limit int, budget int64) (groups []MessageGroup, complete bool, err error) {
	all, complete, err := s.readGroups(name, limit, budget)
	if err != nil {
		return nil, false, err
	}

	keptForHeld := entriesForHeldGroups(all, limit)
	for _, group := range all {
		freeEntries := limit - len(groups)
		if freeEntries <= 0 {
			return groups, false, nil
		}

		if group.heldByRetry() {
			keptForHeld--
			if err := s.loadHoldingRetry(name, group); err != nil {
				return nil, false, err
			}
		} else if freeEntries <= keptForHeld { // the remaining entries are all for held groups
			complete = false
			continue
		}

		// The name is read from one of the group's messages, so it is empty if the last has just been removed.
		if group.Name != "" {
			group.Resting = s.groupRests(name, group.hash)
			groups = append(groups, group.MessageGroup)
		}
	}
	return groups, complete, nil
}

// groupRests takes the index lock, and reports whether group_rate allows a group no delivery now.
func (s *Store) groupRests(queueName []byte, hash uint64) bool {
	s.lockIndex()
	defer s.unlockIndex()

	q := s.existingQueueLocked(queueName)
	return q != nil && q.GroupRests(hash)
}

// entriesForHeldGroups returns how many of limit entries, up to half, are set aside for the ordered groups that wait
// for the retry of a failed message, however small they are.
func entriesForHeldGroups(all []*rankedGroup, limit int) int {
	held := 0
	for _, group := range all {
		if group.heldByRetry() {
			held++
		}
	}

	return min(held, (limit+1)/2)
}

// loadHoldingRetry looks up the failed message that blocks an ordered group until its retry, and sets the group's
// HeldBy and Name from it. It does nothing if that message no longer exists. The tree must be up to date.
func (s *Store) loadHoldingRetry(queueName []byte, group *rankedGroup) error {
	lookup := messageLookup{id: group.retryID, readyRange: keyRangeOfGroup(group.hash), treeUpToDate: true}
	retry, err := s.findMessage(queueName, lookup)
	if errors.Is(err, ErrNotFound) {
		return nil
	}
	if err != nil {
		return err
	}

	group.Name = retry.GroupName
	group.HeldBy = &retry
	return nil
}

// readGroups returns a queue's message groups, the largest first. complete is false if there may be others.
//
// Groups that have reserved messages or wait for a retry are known in memory. To find the rest, it reads about
// maxScanBytes of the tree, and starts with the maxGroups groups that appear largest.
func (s *Store) readGroups(
	name []byte, maxGroups int, maxScanBytes int64,
) (all []*rankedGroup, complete bool, err error) {
	s.indexMu.Lock()
	q := s.existingQueueLocked(name)
	grouped := q != nil && s.ix.MayHaveGroups(q)
	s.indexMu.Unlock()

	if q == nil {
		return nil, false, ErrNotFound
	}
	if !grouped {
		return nil, true, nil
	}

	if _, err := s.checkpointForSearch(name, queue.LaneReady); err != nil {
		return nil, false, err
	}
	return s.measureGroups(q, maxGroups, maxScanBytes)
}

// measureGroups counts the messages in the groups of q, and returns the groups, the largest first. complete is false if
// memory, the scan or the ranking may have missed one. A checkpoint must have written q's ready messages.
//
// It reads about maxBytes of the tree. It prefers the maxGroups groups that appear largest, and up to twice as many
// busy ones: those that have reserved messages or wait for a retry.
func (s *Store) measureGroups(
	q *queue.Queue, maxGroups int, maxBytes int64,
) (all []*rankedGroup, complete bool, err error) {
	query := checkpoint.GroupCount{Queue: q.Num, Reserved: s.reservedIDs(q), Largest: maxGroups, Budget: maxBytes}
	indexed := s.groupsInIndex(q)
	query.PurgedID = indexed.purgedID
	query.Wanted = chooseBusyGroups(indexed.busy, 2*maxGroups)

	s.searchMu.Lock()
	sizes, sizesComplete, err := s.checkpointer.file.GroupSizes(query)
	s.searchMu.Unlock()
	if err != nil {
		return nil, false, s.noteFailedRead(err)
	}

	all, mayOmitGroups := rankGroups(indexed, sizes, sizesComplete)
	complete = indexed.busyComplete && sizesComplete && !mayOmitGroups
	return all, complete, nil
}

// indexedGroups is what the index knows about a queue's message groups at one moment.
type indexedGroups struct {
	busy         []queue.BusyGroup
	busyComplete bool
	ready        int64               // messages in the whole queue
	queueLimit   settings.GroupLimit // zero: the queue sets none
	purgedID     uint64
}

// groupsInIndex takes the index lock, and copies what the index knows about the message groups of q.
func (s *Store) groupsInIndex(q *queue.Queue) (indexed indexedGroups) {
	s.lockIndex()
	defer s.unlockIndex()

	indexed.busy, indexed.busyComplete = s.ix.BusyGroups(q, reservationsPerBatch)
	indexed.ready = q.Counts().Ready
	if rules := s.ix.RulesOf(q); rules != nil {
		indexed.queueLimit = rules.GroupLimit
	}
	indexed.purgedID = q.PurgedID()
	return indexed
}

// chooseBusyGroups sorts busy, and returns up to limit groups to count whatever their size: first those that wait for
// the oldest retries, then those with the most reservations.
func chooseBusyGroups(busy []queue.BusyGroup, limit int) (hashes []uint64) {
	slices.SortFunc(busy, func(a, b queue.BusyGroup) int {
		return cmp.Or(
			compareRetryIDs(a.HeldBy, b.HeldBy),
			cmp.Compare(b.Reserved, a.Reserved),
			cmp.Compare(a.Hash, b.Hash),
		)
	})

	count := min(len(busy), limit)
	for _, group := range busy[:count] {
		hashes = append(hashes, group.Hash)
	}
	return hashes
}

// compareRetryIDs orders groups by the IDs of the retries that hold them. A group without a hold has 0, and sorts last.
func compareRetryIDs(a, b uint64) int {
	// Subtracting 1 wraps 0 around to the largest uint64, and keeps the order of all other IDs.
	return cmp.Compare(a-1, b-1)
}

// rankGroups merges what is known about a queue's message groups in memory and on disk into one list, the largest group
// first. onDisk has the counts of ready messages by group hash, and is modified. It comes from a scan with a read
// budget, and scanFoundAll says whether that scan reached every group.
//
// mayOmitGroups is true if a group in onDisk is left out of the list although it might have ready messages.
func rankGroups(
	inMemory indexedGroups, onDisk map[uint64]*checkpoint.GroupSize, scanFoundAll bool,
) (all []*rankedGroup, mayOmitGroups bool) {
	// Start with the busy groups: those that have reserved messages, or are blocked until a message is retried.
	for _, group := range inMemory.busy {
		size := onDisk[group.Hash]
		if size == nil {
			size = &checkpoint.GroupSize{Partial: !scanFoundAll} // Partial marks the count, here 0, as a lower bound
		}
		all = append(all, inMemory.merge(group, size))
		delete(onDisk, group.Hash)
	}

	// Add the remaining groups if they have ready messages.
	for hash, size := range onDisk {
		if size.Ready > 0 {
			notBusy := queue.BusyGroup{Hash: hash}
			all = append(all, inMemory.merge(notBusy, size))
		} else if size.Partial {
			mayOmitGroups = true // the part that was not counted may have some
		}
	}

	slices.SortFunc(all, func(a, b *rankedGroup) int {
		return cmp.Or(
			cmp.Compare(b.estimatedSize, a.estimatedSize), // the most messages first
			compareRetryIDs(a.retryID, b.retryID),         // then the blocked groups, by the ID of the blocking message
			cmp.Compare(a.Name, b.Name),
		)
	})
	return all, mayOmitGroups
}

// merge combines what is known about one message group in memory and on disk. If the group was only partly counted, its
// size is estimated from its share of the queue's ready messages.
func (indexed indexedGroups) merge(inMemory queue.BusyGroup, onDisk *checkpoint.GroupSize) *rankedGroup {
	group := &rankedGroup{
		hash:          inMemory.Hash,
		retryID:       inMemory.HeldBy, // the failed message that blocks the group, if any
		estimatedSize: onDisk.Ready + inMemory.Reserved,
		Name:          cmp.Or(inMemory.Name, onDisk.Name),
		Limit:         cmp.Or(inMemory.Limit, onDisk.Limit, indexed.queueLimit, settings.GroupUnlimited),
		Ready:         onDisk.Ready,
		Partial:       onDisk.Partial,
		Reserved:      inMemory.Reserved,
		Full:          inMemory.Full,
	}

	if onDisk.Partial {
		estimatedReady := int64(onDisk.Share * float64(indexed.ready))
		group.estimatedSize = max(group.estimatedSize, estimatedReady)
	}
	return group
}

// reservedIDs returns the IDs of the reserved messages of q. It visits them in batches, in the order of their receipts,
// which number the reservations as they are made. It stops at the receipt that was newest at the start, so that busy
// workers cannot prolong it.
func (s *Store) reservedIDs(q *queue.Queue) map[uint64]bool {
	ids := make(map[uint64]bool)
	s.indexMu.Lock()
	_, lastReceipt := s.ix.Latest()
	s.indexMu.Unlock()

	var cursor uint64 // a receipt
	for {
		visited := 0
		s.lockIndex() // takes indexMu, and also updates the index's clocks
		s.ix.Reservations(q, cursor, func(reservation *queue.Reservation) bool {
			ids[reservation.Msg.ID] = true
			cursor = reservation.Receipt
			visited++
			return visited < reservationsPerBatch
		})
		s.unlockIndex()

		if visited < reservationsPerBatch || cursor >= lastReceipt {
			return ids
		}
	}
}

// MessageInGroup returns the message with this ID from one message group of a queue, with up to maxBody bytes of its
// body. It is faster than Store.Message, which has to search every group for a ready message.
func (s *Store) MessageInGroup(name []byte, group string, id uint64, maxBody int) (Message, error) {
	keyRange := keyRangeOfGroup(queue.HashGroup(group))
	msg, err := s.findMessage(name, messageLookup{id: id, maxBody: maxBody, readyRange: keyRange})
	if err != nil {
		return msg, err
	}

	// Check the name too: the range limits only ready messages, and hashes can collide.
	if msg.GroupName != group {
		return Message{}, ErrNotFound
	}
	return msg, nil
}

// keyRangeOfGroup returns the range of sort keys of the ready messages in the group with this hash. The hash 0 stands
// for the messages without a group.
func keyRangeOfGroup(hash uint64) checkpoint.Orders {
	nextHash := max(hash+1, queue.FirstGroupHash)
	return checkpoint.Orders{
		From:  queue.OrderOf(hash, 0),
		Until: queue.OrderOf(nextHash, 0) - 1, // just before the next group's first key
	}
}

// checkFilter returns an error if filter names an invalid message group. Before format 5, it refuses every batch,
// because an older master would resume an action without that part of its filter. It takes the index lock.
func (s *Store) checkFilter(filter *MessageFilter) error {
	s.indexMu.Lock()
	defer s.indexMu.Unlock()

	if filter.BatchID != 0 && s.ix.Format() < queue.Format5 {
		return fmt.Errorf("%w: there is no batch %d, because none has been opened yet", ErrBadOption, filter.BatchID)
	}
	return checkGroup(&PutRequest{Group: filter.GroupName})
}

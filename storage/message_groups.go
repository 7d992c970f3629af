package storage

import (
	"cmp"
	"errors"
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
}

const (
	groupCountBytes = 128 << 20 // approximate read budget of one call of MessageGroups
	busySlots       = 5000      // looked at under one lock
)

// rankedGroup is a MessageGroup that is being put together.
type rankedGroup struct {
	MessageGroup
	hash, heldBy uint64
	weight       int64 // its messages, or an estimate if there are too many to count
}

// MessageGroups returns up to limit groups of a queue, those with the most ready and reserved messages first. Up to
// half of the entries are set aside for groups that a retry holds, however small they are. complete reports that no
// other group has a ready or reserved message, or is held. The work does not grow with the backlog. Errors: ErrNotFound
// if the queue does not exist, ErrDamaged.
func (s *Store) MessageGroups(name []byte, limit int) (groups []MessageGroup, complete bool, err error) {
	return s.messageGroups(name, limit, groupCountBytes)
}

// messageGroups lists up to limit message groups of a queue, reading about budget bytes of the tree at most.
func (s *Store) messageGroups(name []byte, limit int, budget int64) (groups []MessageGroup, complete bool, err error) {
	all, complete, err := s.readGroups(name, limit, budget)
	if err != nil {
		return nil, false, err
	}

	heldSlots := 0
	for _, g := range all {
		if g.heldBy != 0 {
			heldSlots++
		}
	}

	// Set aside up to half of the entries for held groups. A group that is not held is left out if it would take one of
	// them.
	heldSlots = min(heldSlots, (limit+1)/2)
	for ; len(all) > 0 && len(groups) < limit; all = all[1:] {
		g := all[0]
		if g.heldBy != 0 {
			heldSlots--
			m, err := s.findMessage(name, g.heldBy, 0, true, groupOrders(g.hash))
			if err != nil && !errors.Is(err, ErrNotFound) {
				return nil, false, err
			}
			if err == nil {
				g.Name, g.HeldBy = m.GroupName, &m
			}
		} else if len(groups)+heldSlots >= limit {
			complete = false
			continue
		}

		if g.Name != "" { // otherwise its last message has just gone
			groups = append(groups, g.MessageGroup)
		}
	}
	return groups, complete && len(all) == 0, nil
}

// readGroups returns the busy groups and those whose messages it finds in the tree, the largest first.
func (s *Store) readGroups(name []byte, limit int, budget int64) (all []*rankedGroup, complete bool, err error) {
	s.mu.Lock()
	q := s.ix.Created(name)
	grouped := q != nil && s.ix.MayHaveGroups(q)
	s.mu.Unlock()
	if q == nil {
		return nil, false, ErrNotFound
	}
	if !grouped {
		return nil, true, nil
	}
	if _, err := s.checkpointForSearch(name, queue.LaneReady); err != nil {
		return nil, false, err
	}

	query := checkpoint.GroupCount{Queue: q.Num, Reserved: s.reservedIDs(q), Largest: limit, Budget: budget}
	s.lockIndex()
	busy, busyComplete := s.ix.BusyGroups(q, busySlots)
	ready := q.Counts().Ready
	queueLimit := settings.GroupLimit(0)
	if rules := s.ix.RulesOf(q); rules != nil {
		queueLimit = rules.GroupLimit
	}
	query.PurgedID = q.PurgedID()
	s.unlockIndex()

	// Choose the busy groups that are counted in any case: the oldest holds, then the most reservations. Subtracting 1
	// wraps a HeldBy of 0 around, so that groups without a hold sort last.
	slices.SortFunc(busy, func(a, b queue.BusyGroup) int {
		return cmp.Or(cmp.Compare(a.HeldBy-1, b.HeldBy-1), cmp.Compare(b.Reserved, a.Reserved), cmp.Compare(a.Hash, b.Hash))
	})
	for _, b := range busy[:min(len(busy), 2*limit)] {
		query.Wanted = append(query.Wanted, b.Hash)
	}

	s.searchMu.Lock()
	sizes, sizesComplete, err := s.checkpointer.file.GroupSizes(query)
	s.searchMu.Unlock()
	if err != nil {
		return nil, false, s.noteCorruption(err)
	}

	all, sizesComplete = rankGroups(busy, sizes, sizesComplete, ready, queueLimit)
	return all, busyComplete && sizesComplete, nil
}

// rankGroups merges the index's busy groups with the tree's sizes, which it consumes, and sorts them largest first. A
// partly counted group is ranked by its estimated share of the queue's ready messages. complete is sizesComplete,
// unless a group that may have ready messages is left out.
func rankGroups(busy []queue.BusyGroup, sizes map[uint64]*checkpoint.GroupSize, sizesComplete bool, ready int64, queueLimit settings.GroupLimit) (all []*rankedGroup, complete bool) {
	add := func(b queue.BusyGroup, size *checkpoint.GroupSize) {
		g := &rankedGroup{
			hash:   b.Hash,
			heldBy: b.HeldBy,
			weight: size.Ready + b.Reserved,
			MessageGroup: MessageGroup{
				Name:     cmp.Or(b.Name, size.Name),
				Limit:    cmp.Or(b.Limit, size.Limit, queueLimit, settings.GroupUnlimited),
				Ready:    size.Ready,
				Partial:  size.Partial,
				Reserved: b.Reserved,
				Full:     b.Full,
			},
		}
		if size.Partial {
			g.weight = max(g.weight, int64(size.Share*float64(ready)))
		}
		all = append(all, g)
	}

	for _, b := range busy {
		add(b, cmp.Or(sizes[b.Hash], &checkpoint.GroupSize{Partial: !sizesComplete}))
		delete(sizes, b.Hash)
	}
	for hash, size := range sizes {
		if size.Ready > 0 {
			add(queue.BusyGroup{Hash: hash}, size)
		} else if size.Partial {
			sizesComplete = false
		}
	}

	slices.SortFunc(all, func(a, b *rankedGroup) int {
		return cmp.Or(cmp.Compare(b.weight, a.weight), cmp.Compare(a.heldBy-1, b.heldBy-1), cmp.Compare(a.Name, b.Name))
	})
	return all, sizesComplete
}

// reservedIDs returns the IDs of the reserved messages of q, a few under each lock.
func (s *Store) reservedIDs(q *queue.Queue) map[uint64]bool {
	ids := make(map[uint64]bool)
	s.mu.Lock()
	_, last := s.ix.Latest()
	s.mu.Unlock()

	for from, more := uint64(0), true; more; {
		more = false
		left := busySlots
		s.lockIndex()
		s.ix.Reservations(q, from, func(r *queue.Reservation) bool {
			ids[r.Msg.ID] = true
			left--
			from = r.Receipt
			more = left == 0 && r.Receipt < last
			return left > 0
		})
		s.unlockIndex()
	}
	return ids
}

// MessageInGroup is Message for a message of a known group. Message has to look into every group for a ready one.
func (s *Store) MessageInGroup(name []byte, group string, id uint64, most int) (Message, error) {
	m, err := s.findMessage(name, id, most, false, groupOrders(queue.HashGroup(group)))
	if err == nil && m.GroupName != group {
		return Message{}, ErrNotFound
	}
	return m, err
}

// groupOrders returns the part of the ready lane that has the group with this hash, or with 0 the ungrouped messages.
func groupOrders(hash uint64) checkpoint.Orders {
	return checkpoint.Orders{From: queue.OrderOf(hash, 0), Until: queue.OrderOf(max(hash+1, queue.FirstGroupHash), 0) - 1}
}

// checkFilter returns an error if f names an invalid message group. Before format 4, it refuses every group, because an
// older master would resume an action without that part of its filter. It takes the index lock.
func (s *Store) checkFilter(f *MessageFilter) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.checkGroupLocked(&PutRequest{Group: f.GroupName})
}

package queue

import (
	"cmp"
	"container/heap"
	"maps"
	"slices"

	"qserver/storage/settings"
)

// ring decides which message group of a queue is served next. A group has one slot for each message that is reserved,
// or that blocks it while awaiting a retry (a hold). Idle groups, which have no slots, take turns in hash order as a
// cursor circles through the hashes. Busy groups are served when no idle one can deliver, those with the fewest slots
// first.
//
// A queue may have millions of groups, so memory has only some. The invariant: within the known arc of hashes around
// the cursor, every group with cold messages is in memory. A sweep of the tree extends the arc, and forgetting such a
// group shortens it.
//
// Turns are not logged. A follower has only holds.
type ring struct {
	groups map[uint64]*group
	slots  map[uint64]slot // by message ID
	idle   sortedMap[uint64, *group]
	busy   busyGroups

	heldAges, runningAges groupAges

	cursor                  uint64
	knownBehind, knownAhead uint64 // the known arc
	turns                   uint64
	nextFullRead            uint64 // in turns; see rowsPerGroup
	ungroupedNext           bool   // groups and the queue's other messages alternate
	searching               bool   // the last read has left the next message unknown

	skipCost        uint32 // since the last delivery, as in SkipBudget
	lastSkippedHash uint64 // hash of the group that last added to skipCost

	limit     settings.GroupLimit // the queue's setting, by which the groups are filed
	coldSince int64               // like Queue.coldSince, for the groups outside the arc

	messages    int // ready messages in memory
	bareGroups  int // groups with neither slots nor messages in memory
	coldGroups  int // groups that may have cold messages
	holds       int64
	mostEntries int // of groups and slots together, since they were made
	all         *allRings
}

const ringSize = 1 << (64 - priorityBits)

// group is a message group in memory.
type group struct {
	hash      uint64
	name      string // while it has slots, if that is known
	ready     lane
	coldFrom  laneKey // none of its cold messages comes before this key; noCold: it has none
	coldSince int64
	turn      uint64 // of its latest delivery

	slots       int32
	holds       int32               // slots that retries keep
	limit       settings.GroupLimit // the option of its latest delivery
	busyHeapPos int32               // its index in ring.busy, plus one
	ageHeapPos  int32               // its index in ring.heldAges or ring.runningAges, plus one
	isIdle      bool
	isHeld      bool
	ageUnsure   bool  // coldSince may be that of a removed message
	staleReads  uint8 // reads in a row that found only rows which are out of date
}

// allRings creates and drops the rings of all queues, and sums up what they hold.
type allRings struct {
	readyBytes    int64 // of groups with messages in memory
	bare, maxBare int64
	slots, holds  int64
	rings         int64
}

// Costs in bytes, including the entries in the ring.
const (
	ringCost         = 760 // with its first slot
	messageGroupCost = 176
	laneCost         = 200 // of a lane with several messages
	slotCost         = 72 + messageGroupCost
)

// LimitGroups sets how much memory the groups of all queues may take that have neither slots nor messages in memory.
// The others are found again in the tree.
func (ix *Index) LimitGroups(bytes int64) { ix.groups.maxBare = bytes / messageGroupCost }

// ringOf returns the ring of q, creating it if necessary. A queue without one has no groups, neither in memory nor in
// the tree's ready lane.
func (all *allRings) ringOf(q *Queue, rules *ruleTable) *ring {
	if q.ring == nil {
		q.ring = &ring{
			groups:        make(map[uint64]*group),
			slots:         make(map[uint64]slot),
			idle:          newSortedMap[uint64, *group](),
			knownAhead:    ringSize,
			ungroupedNext: true,
			all:           all,
		}
		all.rings++
	}
	q.ring.setLimit(rules.settingsOf(q).GroupLimit)
	return q.ring
}

// dropRing forgets the groups of q, with their messages and slots.
func (all *allRings) dropRing(q *Queue) {
	r := q.ring
	if r == nil {
		return
	}
	for _, g := range r.groups {
		r.account(g, -1)
	}
	all.slots -= int64(len(r.slots))
	all.holds -= r.holds
	all.rings--
	q.ring = nil
}

// restoreRing gives q, all of whose messages are cold, a ring that knows nothing yet, if the tree's ready lane may have
// groups.
func (all *allRings) restoreRing(q *Queue, row *QueueRow, rules *ruleTable) {
	if row.Grouped {
		r := all.ringOf(q, rules)
		r.knownAhead = 0
		r.coldSince = row.Since
	}
}

// allGroupsKnown reports whether the known arc covers all hashes, so that every group with cold messages is in memory.
func (r *ring) allGroupsKnown() bool        { return r.knownBehind+r.knownAhead >= ringSize }
func (r *ring) distance(hash uint64) uint64 { return (hash - r.cursor) % ringSize }

// inKnownArc reports whether hash lies within the known arc.
func (r *ring) inKnownArc(hash uint64) bool {
	d := r.distance(hash)
	return d < r.knownAhead || ringSize-d <= r.knownBehind
}

// beginUpdate returns the group with this hash, creating it if necessary, and takes it out of the accounting. The
// caller may change the group, and must then pass it to endUpdate.
func (r *ring) beginUpdate(hash uint64) *group {
	g := r.groups[hash]
	if g != nil {
		r.account(g, -1)
		return g
	}
	g = &group{hash: hash}
	if r.inKnownArc(hash) {
		g.coldFrom = noCold
	}
	r.groups[hash] = g
	return g
}

// endUpdate puts the message group g back into the delivery order after a change that beginUpdate began. If g can
// deliver, it is listed as busy or idle, depending on whether any of its messages count against its limit (g.slots).
func (r *ring) endUpdate(g *group) {
	forget := r.shouldForget(g)
	hasMessages := g.ready.head != nil || g.coldFrom != noCold
	canDeliver := !forget && hasMessages && !r.atLimit(g)
	r.setIdle(g, canDeliver && g.slots == 0)
	r.setBusy(g, canDeliver && g.slots > 0)
	r.updateAgeHeap(g)

	if g.slots == 0 {
		g.name = ""
	}
	if forget {
		r.forget(g)
	} else {
		r.account(g, 1)
	}
}

// shouldForget reports whether to drop g from memory. A bare group, which has neither slots nor messages in memory, is
// dropped if it has no messages on disk (cold) either, or if there are too many such groups.
func (r *ring) shouldForget(g *group) bool {
	isBare := g.slots == 0 && g.ready.head == nil
	if !isBare {
		return false
	}
	if g.coldFrom == noCold {
		return true
	}

	// A queue may have queueShare times as many bare groups as the server still has room for. A group whose last read
	// found only outdated rows stays even beyond that, or the same rows would be read forever.
	roomForBare := int64(r.bareGroups) < queueShare*(r.all.maxBare-r.all.bare)
	return !roomForBare && g.staleReads == 0
}

// setIdle adds g to the idle groups, or removes it.
func (r *ring) setIdle(g *group, idle bool) {
	if idle && !g.isIdle {
		r.idle.Set(g.hash, g)
	} else if !idle && g.isIdle {
		r.idle.Delete(g.hash)
	}
	g.isIdle = idle
}

// setBusy adds g to the heap of busy groups, updates its place there, or removes it.
func (r *ring) setBusy(g *group, busy bool) {
	switch {
	case busy && g.busyHeapPos == 0:
		heap.Push(&r.busy, g)
	case busy:
		heap.Fix(&r.busy, int(g.busyHeapPos-1))
	case g.busyHeapPos != 0:
		heap.Remove(&r.busy, int(g.busyHeapPos-1))
	}
}

// shrink follows each deletion of a group or a slot. Maps keep their memory, so it copies them once they are mostly
// empty.
func (r *ring) shrink() {
	n := len(r.groups) + len(r.slots)
	r.mostEntries = max(r.mostEntries, n)
	if n < r.mostEntries/4-16 {
		r.groups = maps.Collect(maps.All(r.groups))
		r.slots = maps.Collect(maps.All(r.slots))
		r.busy = append(busyGroups(nil), r.busy...)
		r.heldAges = append(groupAges(nil), r.heldAges...)
		r.runningAges = append(groupAges(nil), r.runningAges...)
		r.mostEntries = n
	}
}

// forget drops g from memory. If g may have cold messages, the known arc shrinks to exclude it.
func (r *ring) forget(g *group) {
	delete(r.groups, g.hash)
	r.shrink()
	if g.coldFrom == noCold {
		return
	}
	switch d := r.distance(g.hash); {
	case r.allGroupsKnown():
		r.knownAhead = d
		r.knownBehind = ringSize - d - 1
		r.coldSince = 0
	case d < r.knownAhead:
		r.knownAhead = d
	case ringSize-d <= r.knownBehind:
		r.knownBehind = ringSize - d - 1
	}
	r.coldSince = earlier(r.coldSince, g.coldSince)
}

// account adds (1) or subtracts (-1) the messages and the memory of g. Its slots pay for a group that has nothing else.
func (r *ring) account(g *group, sign int) {
	r.messages += sign * g.ready.len()
	if g.coldFrom != noCold {
		r.coldGroups += sign
	}
	switch {
	case g.ready.rest != nil:
		r.all.readyBytes += int64(sign * (messageGroupCost + laneCost))
	case g.ready.head != nil:
		r.all.readyBytes += int64(sign * messageGroupCost)
	case g.slots == 0:
		r.bareGroups += sign
		r.all.bare += int64(sign)
	}
}

func (r *ring) limitOf(g *group) settings.GroupLimit {
	return cmp.Or(g.limit, r.limit, settings.GroupUnlimited)
}

func (r *ring) atLimit(g *group) bool {
	most := r.limitOf(g).Slots()
	return most > 0 && g.slots >= most
}

// setLimit files the groups with slots again if the queue's setting has changed.
func (r *ring) setLimit(limit settings.GroupLimit) {
	if limit != r.limit {
		r.limit = limit
		for _, s := range r.slots {
			r.endUpdate(r.beginUpdate(s.group.hash))
		}
	}
}

// eachIdle calls use for the idle groups in the order of their turns, until use returns false.
func (r *ring) eachIdle(use func(*group) bool) {
	more := true
	entriesOf(r.idle).Ascend(r.cursor, func(_ uint64, g *group) bool { more = use(g); return more })
	if more {
		entriesOf(r.idle).Scan(func(hash uint64, g *group) bool { return hash < r.cursor && use(g) })
	}
}

// nextGroup returns the group whose turn it is, or nil if none can deliver. If sweep is true, the caller must first
// extend the known arc by reading the tree.
func (r *ring) nextGroup() (g *group, sweep bool) {
	if r.skipCost >= maxSkipCost/2 { // a get is about to give up, although a busy group could deliver
		if i := slices.IndexFunc(r.busy, func(g *group) bool { return g.hash != r.lastSkippedHash }); i >= 0 {
			return r.busy[i], false
		}
	}
	r.eachIdle(func(first *group) bool { g = first; return false })
	switch {
	case !r.allGroupsKnown() && (g == nil || r.distance(g.hash) >= r.knownAhead):
		return nil, true
	case g == nil && len(r.busy) > 0:
		return r.busy[0], false
	}
	return g, false
}

// noteDelivery ends the turn of the group with this hash, or with 0 that of the ungrouped messages. r may be nil.
func (r *ring) noteDelivery(hash uint64) {
	if r != nil {
		r.skipCost = 0
		r.endTurn(hash)
	}
}

// skipTurn ends a turn that delivered nothing, for example because its messages had expired, so that it does not hold
// up other groups. It adds cost to skipCost. r may be nil.
func (r *ring) skipTurn(hash uint64, cost uint32) {
	if r != nil {
		r.skipCost = min(r.skipCost+cost, maxSkipCost)
		r.lastSkippedHash = hash
		r.endTurn(hash)
	}
}

// endTurn ends the turn of a group, or of the ungrouped messages if hash is 0. The cursor moves past the group if that
// is idle and was served in turn.
func (r *ring) endTurn(hash uint64) {
	r.ungroupedNext = hash != 0
	if g := r.groups[hash]; g == nil || !g.isIdle {
		return
	}
	if !r.allGroupsKnown() {
		d := r.distance(hash) + 1
		if d > r.knownAhead { // served out of turn
			return
		}
		r.knownBehind, r.knownAhead = r.knownBehind+d, r.knownAhead-d
	}
	r.cursor = hash + 1
}

func (g *group) needsRefill() bool { return g.coldFrom != noCold && !g.coldFrom.isAfter(g.ready.head) }

// groupsSampled is how many groups one estimate looks at.
const groupsSampled = 64

// eachInTurn calls use for the first n groups that can deliver, about in the order of their turns, until use returns
// false.
func (r *ring) eachInTurn(n int, use func(*group) bool) {
	left, more := n, true
	r.eachIdle(func(g *group) bool {
		left--
		more = use(g)
		return more && left > 0
	})
	for i := 0; more && i < min(left, len(r.busy)); i++ {
		more = use(r.busy[i])
	}
}

// busyGroups is a heap of the groups that have slots and can deliver.
type busyGroups []*group

func (h busyGroups) Len() int { return len(h) }

func (h busyGroups) Less(i, j int) bool {
	return cmp.Or(cmp.Compare(h[i].slots, h[j].slots), cmp.Compare(h[i].turn, h[j].turn)) < 0
}

func (h busyGroups) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].busyHeapPos, h[j].busyHeapPos = int32(i+1), int32(j+1)
}

func (h *busyGroups) Push(x any) {
	g := x.(*group)
	*h = append(*h, g)
	g.busyHeapPos = int32(len(*h))
}

func (h *busyGroups) Pop() any {
	last := len(*h) - 1
	g := (*h)[last]
	(*h)[last] = nil
	g.busyHeapPos = 0
	*h = (*h)[:last]
	return g
}

package queue

import (
	"cmp"
	"container/heap"
	"maps"
	"slices"
	"time"

	"qserver/storage/settings"
)

// groupScheduler decides which message group of a queue is served next. A group has one slot for each message that is
// reserved, or that blocks it while awaiting a retry (a hold). Idle groups, which have no slots, take turns in hash
// order as a cursor circles through the hashes. Busy groups are served when no idle one can deliver, those with the
// fewest slots first.
//
// A queue may have millions of groups, so memory has only some. The invariant: within the known range of hashes around
// the cursor, every group with cold messages is in memory. A sweep of the tree extends the range, and forgetting such a
// group shortens it.
//
// Turns are not logged. A follower has only holds.
type groupScheduler struct {
	byHash map[uint64]*group
	slots  map[uint64]slot // by message ID
	idle   sortedMap[uint64, *group]
	busy   busyGroups
	rests  groupRests

	blockedAges, runningAges groupAges

	cursor                  uint64
	knownBehind, knownAhead uint64 // the known range
	turns                   uint64
	nextFullRead            uint64 // in turns; see readAheadPerGroup
	ungroupedNext           bool   // groups and the queue's other messages alternate
	searching               bool   // the last read has left the next message unknown

	skipCost        uint32 // since the last delivery, as in SkipBudget
	lastSkippedHash uint64 // hash of the group that last added to skipCost

	defaultLimit      settings.GroupLimit // the queue's setting, by which the groups are filed
	undiscoveredSince int64               // like Queue.coldSince, for the groups outside the range

	messages        int // ready messages in memory
	bareGroups      int // groups without slots, a rest or messages in memory
	coldGroups      int // groups that may have cold messages
	blockingRetries int64
	peakEntries     int // of groups and slots together, since they were made
	all             *allGroups
}

const hashSpace = 1 << (64 - priorityBits)

// group is a message group in memory.
type group struct {
	hash      uint64
	name      string // while it has slots, if that is known
	ready     lane
	coldFrom  laneKey // none of its cold messages comes before this key; noCold: it has none
	coldSince int64
	turn      uint64        // of its latest delivery
	restTime  time.Duration // monotonic: when its rest began if isResting, or else when the last one ended

	slots           int32
	blockingRetries int32               // slots that retries keep
	limit           settings.GroupLimit // the option of its latest delivery
	busyHeapPos     int32               // its index in groupScheduler.busy, plus one
	ageHeapPos      int32               // its index in groupScheduler.blockedAges or groupScheduler.runningAges, plus one
	isIdle          bool
	isBlocked       bool
	isResting       bool
	awaitsRate      bool  // only its rest keeps it from delivering
	ageUnsure       bool  // coldSince may be that of a removed message
	fruitlessReads  uint8 // reads in a row that found only rows which are out of date
}

// allGroups creates and drops the schedulers of all queues, and sums up what they hold.
type allGroups struct {
	readyBytes             int64 // of groups with messages in memory
	bare, maxBare          int64
	slots, blockingRetries int64
	resting                int64
	schedulers             int64
}

// Costs in bytes, including the entries in the scheduler.
const (
	schedulerCost    = 824 // with its first slot
	messageGroupCost = 192
	laneCost         = 200 // of a lane with several messages
	slotCost         = 72 + messageGroupCost
)

// LimitGroups sets how much memory the groups of all queues may take that have neither slots nor messages in memory.
// The others are found again in the tree.
func (ix *Index) LimitGroups(bytes int64) { ix.allGroups.maxBare = bytes / messageGroupCost }

// ensureScheduler returns the scheduler of q's message groups, creating it if necessary. A queue without one has no
// ready messages in groups, neither in memory nor on disk.
func (all *allGroups) ensureScheduler(q *Queue, rules *ruleTable) *groupScheduler {
	if q.groups == nil {
		q.groups = &groupScheduler{
			byHash:        make(map[uint64]*group),
			slots:         make(map[uint64]slot),
			idle:          newSortedMap[uint64, *group](),
			knownAhead:    hashSpace, // no range of group hashes has to be searched on disk
			ungroupedNext: true,      // messages without a group get the first turn
			all:           all,
		}
		all.schedulers++
	}

	q.groups.syncDefaultLimit(rules.settingsOf(q).GroupLimit)
	return q.groups
}

// dropScheduler forgets the groups of q, with their messages and slots.
func (all *allGroups) dropScheduler(q *Queue) {
	gs := q.groups
	if gs == nil {
		return
	}

	for _, grp := range gs.byHash {
		gs.addToCounters(grp, -1)
	}

	all.slots -= int64(len(gs.slots))
	all.blockingRetries -= gs.blockingRetries
	all.schedulers--
	q.groups = nil
}

// restoreScheduler gives q a group scheduler if its stored row says that it may have grouped messages. All of q's
// messages must be cold, so the scheduler starts without knowing any group.
func (all *allGroups) restoreScheduler(q *Queue, row *QueueRow, rules *ruleTable) {
	if !row.Grouped {
		return
	}

	gs := all.ensureScheduler(q, rules)
	gs.knownAhead = 0 // every group has yet to be found on disk
	gs.undiscoveredSince = row.Since
}

// allGroupsKnown reports whether the known range covers all hashes, so that every group with cold messages is in
// memory.
func (gs *groupScheduler) allGroupsKnown() bool { return gs.knownBehind+gs.knownAhead >= hashSpace }

// distanceFromCursor returns how far hash lies ahead of the cursor. Hashes form a ring, so the one just behind it
// is farthest.
func (gs *groupScheduler) distanceFromCursor(hash uint64) uint64 {
	return (hash - gs.cursor) % hashSpace
}

// inKnownRange reports whether hash lies in the range around the cursor whose groups are all in memory.
func (gs *groupScheduler) inKnownRange(hash uint64) bool {
	ahead := gs.distanceFromCursor(hash)
	behind := hashSpace - ahead
	return ahead < gs.knownAhead || behind <= gs.knownBehind
}

// beginUpdate returns the group with this hash, creating it if necessary, and takes it out of the accounting. The
// caller may change the group, and must then pass it to endUpdate.
func (gs *groupScheduler) beginUpdate(hash uint64) *group {
	grp := gs.byHash[hash]
	if grp != nil {
		gs.addToCounters(grp, -1)
		return grp
	}

	// Within the known range of hashes, every group with cold messages is in memory, so a new one has none there. Any
	// other group must be read from its start, the zero key.
	grp = &group{hash: hash}
	if gs.inKnownRange(hash) {
		grp.coldFrom = noCold
	}

	gs.byHash[hash] = grp
	return grp
}

// endUpdate puts the message group grp back into the delivery order after a change that beginUpdate began. If grp can
// deliver, it is listed as busy or idle, depending on whether any of its messages count against its limit (grp.slots).
func (gs *groupScheduler) endUpdate(grp *group) {
	forget := gs.shouldForget(grp)
	hasWork := !forget && grp.hasReadyMessages() && !gs.atLimit(grp)
	grp.awaitsRate = hasWork && grp.isResting
	canDeliver := hasWork && !grp.isResting
	gs.setIdle(grp, canDeliver && grp.slots == 0)
	gs.setBusy(grp, canDeliver && grp.slots > 0)
	gs.updateAgeHeap(grp)

	if grp.slots == 0 {
		grp.name = "" // saves memory: only busy groups are reported by name
	}

	if forget {
		gs.forget(grp)
	} else {
		gs.addToCounters(grp, 1) // beginUpdate has left grp out of the counters
	}
}

// shouldForget reports whether to drop grp to save memory. Only a bare group can go: one that has no running job, no
// blocking retry, no rest and no message in memory. If it may have cold messages, it stays until there are too many
// bare groups, because finding it again takes a read.
func (gs *groupScheduler) shouldForget(grp *group) bool {
	isBare := grp.slots == 0 && grp.ready.head == nil && !grp.isResting
	if !isBare {
		return false
	}
	if !grp.mayHaveCold() {
		return true
	}

	// The queue's limit shrinks as the server's budget fills, which leaves room for other queues.
	queueLimit := queueShare * (gs.all.maxBare - gs.all.bare)
	tooMany := int64(gs.bareGroups) >= queueLimit

	// Keep a group whose last read found only outdated rows, or the same rows would be read forever.
	return tooMany && grp.fruitlessReads == 0
}

// setIdle adds grp to the idle groups, or removes it.
func (gs *groupScheduler) setIdle(grp *group, idle bool) {
	if idle && !grp.isIdle {
		gs.idle.Set(grp.hash, grp)
	} else if !idle && grp.isIdle {
		gs.idle.Delete(grp.hash)
	}

	grp.isIdle = idle
}

// setBusy adds grp to the heap of busy groups, updates its place there, or removes it.
func (gs *groupScheduler) setBusy(grp *group, busy bool) {
	inHeap := grp.busyHeapPos != 0
	heapIndex := int(grp.busyHeapPos - 1) // busyHeapPos counts from 1

	switch {
	case busy && !inHeap:
		heap.Push(&gs.busy, grp)
	case busy:
		heap.Fix(&gs.busy, heapIndex)
	case inHeap:
		heap.Remove(&gs.busy, heapIndex)
	}
}

// compactIfSparse copies the maps and heaps of gs once they are mostly empty, since they never free memory. Call it
// after deleting a group or a slot.
func (gs *groupScheduler) compactIfSparse() {
	entries := len(gs.byHash) + len(gs.slots)
	gs.peakEntries = max(gs.peakEntries, entries)

	const slack = 16 // entries; small maps are not worth copying
	isSparse := entries < gs.peakEntries/4-slack
	if !isSparse {
		return
	}

	gs.byHash = maps.Collect(maps.All(gs.byHash))
	gs.slots = maps.Collect(maps.All(gs.slots))
	gs.busy = append(busyGroups(nil), gs.busy...)
	gs.rests.groups = append(restingGroups(nil), gs.rests.groups...)
	gs.blockedAges = append(groupAges(nil), gs.blockedAges...)
	gs.runningAges = append(groupAges(nil), gs.runningAges...)
	gs.peakEntries = entries
}

// forget drops the message group grp from memory, so that it has to be found on disk again if it has messages there.
func (gs *groupScheduler) forget(grp *group) {
	delete(gs.byHash, grp.hash)
	gs.compactIfSparse()

	if !grp.mayHaveCold() {
		return
	}

	// The scheduler does not search the disk for groups in its known range of hashes (see groupScheduler). Shorten that
	// range to exclude grp, or its messages would never be found. Hashes form a ring, so grp is both ahead of the
	// cursor and behind it.
	ahead := gs.distanceFromCursor(grp.hash)
	behind := hashSpace - ahead
	switch {
	case gs.allGroupsKnown():
		gs.knownAhead = ahead
		gs.knownBehind = behind - 1
		gs.undiscoveredSince = 0
	case ahead < gs.knownAhead:
		gs.knownAhead = ahead
	case behind <= gs.knownBehind:
		gs.knownBehind = behind - 1
	}

	// grp's messages must still count towards the age of the queue's oldest message.
	gs.undiscoveredSince = earlier(gs.undiscoveredSince, grp.coldSince)
}

// addToCounters adds the messages and the memory of grp to the totals if sign is 1, or subtracts them if it is -1.
func (gs *groupScheduler) addToCounters(grp *group, sign int) {
	gs.messages += sign * grp.ready.len()
	if grp.mayHaveCold() {
		gs.coldGroups += sign
	}
	if grp.isResting {
		gs.all.resting += int64(sign)
	}
	if grp.awaitsRate {
		gs.rests.backlogged += sign
	}

	// A group that has only slots or a rest needs no case, because slotCost and restCost include its memory.
	switch {
	case grp.ready.rest != nil: // it has allocated room for several ready messages
		gs.all.readyBytes += int64(sign * (messageGroupCost + laneCost))
	case grp.ready.head != nil: // it has one ready message in memory
		gs.all.readyBytes += int64(sign * messageGroupCost)
	case grp.slots == 0 && !grp.isResting: // it has nothing in memory
		gs.bareGroups += sign
		gs.all.bare += int64(sign)
	}
}

// limitOf returns grp's concurrency limit: its own, or else the queue's default, or else GroupUnlimited.
func (gs *groupScheduler) limitOf(grp *group) settings.GroupLimit {
	return cmp.Or(grp.limit, gs.defaultLimit, settings.GroupUnlimited)
}

// atLimit reports whether grp has reached its concurrency limit, and so may not deliver another message.
func (gs *groupScheduler) atLimit(grp *group) bool {
	maxSlots := gs.limitOf(grp).Slots() // 0 means no limit
	return maxSlots > 0 && grp.slots >= maxSlots
}

// syncDefaultLimit sets the default concurrency limit of the queue's groups. If that has changed, it rechecks which of
// the busy groups may deliver.
func (gs *groupScheduler) syncDefaultLimit(limit settings.GroupLimit) {
	if limit == gs.defaultLimit {
		return
	}

	gs.defaultLimit = limit
	for _, taken := range gs.slots {
		grp := gs.beginUpdate(taken.group.hash)
		gs.endUpdate(grp) // compares grp with the new limit
	}
}

// eachIdle calls use for the idle groups in the order of their turns, until use returns false.
func (gs *groupScheduler) eachIdle(use func(*group) bool) {
	// Visit the groups from the cursor up to the highest hash.
	more := true
	entriesOf(gs.idle).Ascend(gs.cursor, func(_ uint64, grp *group) bool {
		more = use(grp)
		return more
	})
	if !more {
		return
	}

	// Wrap around, and visit those before the cursor.
	entriesOf(gs.idle).Scan(func(hash uint64, grp *group) bool {
		return hash < gs.cursor && use(grp)
	})
}

// idleGroupBudget is how much of maxSkipCost a get spends on idle groups before it tries a busy one.
const idleGroupBudget = maxSkipCost / 2

// blockedTurnCost returns the cost of skipping a blocked group. It shares idleGroupBudget among the idle groups, so
// that a busy group gets its turn after about one skip of each.
func (gs *groupScheduler) blockedTurnCost() uint32 {
	if !gs.allGroupsKnown() {
		return 1 // any number of idle groups may be on disk
	}

	shares := gs.idle.Len() + 1 // never 0
	return uint32(max(1, idleGroupBudget/shares))
}

// nextGroup returns the message group whose turn it is, or nil if none can deliver. Idle groups go first, in hash
// order. Busy ones, which have jobs in progress but are below their limit, follow. discoverGroups means that the caller
// must first look for further groups on disk.
func (gs *groupScheduler) nextGroup() (grp *group, discoverGroups bool) {
	if gs.rests.full {
		return nil, false
	}

	// A turn can deliver nothing, for example if the group's messages have expired. A get gives up once such turns have
	// cost maxSkipCost. Halfway there, try a busy group, which might otherwise never be reached.
	if gs.skipCost >= idleGroupBudget {
		notJustSkipped := func(busy *group) bool { return busy.hash != gs.lastSkippedHash }
		if i := slices.IndexFunc(gs.busy, notJustSkipped); i >= 0 {
			return gs.busy[i], false
		}
	}

	// Take the first idle group.
	gs.eachIdle(func(first *group) bool {
		grp = first
		return false
	})

	// Memory is sure to have all groups only for the next knownAhead hashes. If grp is further away, it may be the turn
	// of a group that the scheduler has not read.
	foundInKnownRange := grp != nil && gs.distanceFromCursor(grp.hash) < gs.knownAhead
	if !gs.allGroupsKnown() && !foundInKnownRange {
		return nil, true
	}

	if grp == nil && len(gs.busy) > 0 {
		return gs.busy[0], false
	}
	return grp, false
}

// noteDelivery ends the turn of the group with this hash, which has just delivered a message. A hash of 0 stands for
// the messages without a group. gs may be nil.
func (gs *groupScheduler) noteDelivery(hash uint64) {
	if gs == nil {
		return
	}

	gs.skipCost = 0
	gs.endTurn(hash)
}

// skipTurn ends a turn that delivered nothing, for example because its messages had expired, so that it does not hold
// up other groups. It adds cost to skipCost. gs may be nil.
func (gs *groupScheduler) skipTurn(hash uint64, cost uint32) {
	if gs == nil {
		return
	}

	gs.skipCost = min(gs.skipCost+cost, maxSkipCost)
	gs.lastSkippedHash = hash
	gs.endTurn(hash)
}

// endTurn lets the next message group have its turn after the one with this hash. A hash of 0 stands for the messages
// without a group. Only an idle group moves the cursor, because busy ones are not served in hash order.
func (gs *groupScheduler) endTurn(hash uint64) {
	gs.ungroupedNext = hash != 0 // grouped and ungrouped messages alternate
	if grp := gs.byHash[hash]; grp == nil || !grp.isIdle {
		return
	}

	// The range of hashes whose groups are in memory is measured from the cursor, so adjust both of its ends.
	if !gs.allGroupsKnown() {
		step := gs.distanceFromCursor(hash) + 1
		if step > gs.knownAhead { // the cursor would skip groups that have not been read
			return
		}
		gs.knownBehind += step
		gs.knownAhead -= step
	}

	gs.cursor = hash + 1
}

// hasReadyMessages reports whether g has ready messages in memory, or may have some on disk.
func (g *group) hasReadyMessages() bool { return g.ready.head != nil || g.mayHaveCold() }

// mayHaveCold reports whether g may have ready messages that are not in memory.
func (g *group) mayHaveCold() bool { return g.coldFrom != noCold }

// needsRefill reports whether g's next message may be cold, so that g needs a read before it can deliver.
func (g *group) needsRefill() bool {
	if !g.mayHaveCold() {
		return false
	}

	nextIsInMemory := g.coldFrom.isAfter(g.ready.head)
	return !nextIsInMemory
}

// eachInTurn calls use for the first maxGroups groups that can deliver, about in the order of their turns, until use
// returns false.
func (gs *groupScheduler) eachInTurn(maxGroups int, use func(*group) bool) {
	remaining := maxGroups
	more := true
	gs.eachIdle(func(grp *group) bool {
		remaining--
		more = use(grp)
		return more && remaining > 0
	})

	// Busy groups, which have jobs in progress, are served after the idle ones.
	for i := 0; more && i < min(remaining, len(gs.busy)); i++ {
		more = use(gs.busy[i])
	}
}

// busyGroups is a heap of the groups that have slots and can deliver.
type busyGroups []*group

func (h busyGroups) Len() int { return len(h) }

// Less puts the group with the fewest slots in use first. Among equals, the one served longest ago goes first.
func (h busyGroups) Less(i, j int) bool {
	if h[i].slots != h[j].slots {
		return h[i].slots < h[j].slots
	}
	return h[i].turn < h[j].turn
}

func (h busyGroups) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]

	// Positions count from 1, because 0 means that a group is not in the heap.
	h[i].busyHeapPos = int32(i + 1)
	h[j].busyHeapPos = int32(j + 1)
}

// Push implements heap.Interface. It appends a group, and records its position, counting from 1.
func (h *busyGroups) Push(item any) {
	grp := item.(*group)
	*h = append(*h, grp)
	grp.busyHeapPos = int32(len(*h))
}

// Pop implements heap.Interface. It removes and returns the last group.
func (h *busyGroups) Pop() any {
	last := len(*h) - 1
	grp := (*h)[last]

	(*h)[last] = nil    // so that the array does not keep grp alive
	grp.busyHeapPos = 0 // not in the heap
	*h = (*h)[:last]

	return grp
}

package queue

import "time"

// GroupRead is a read of the tree's ready lane that the message groups of a queue need. The index plans it, and the
// reader fills in the rows.
type GroupRead struct {
	// A sweep finds the groups whose hashes are at least From and less than To. The reader lowers To if it ends early.
	Sweep    bool
	From, To uint64

	Groups []GroupRows // the reader appends to it in a sweep, and otherwise truncates it to what it read
	Each   int         // rows per group, at most

	Removed func(id uint64) bool // rows that the reader skips like deleted ones; may be nil
	MaxTime time.Duration        // after which the reader starts no further group; 0: no limit
}

// GroupRows is the part of a GroupRead that concerns one group.
type GroupRows struct {
	From ReadySortKey
	Rows []Row
	Next ReadySortKey // where the following read begins; zero: the group has ended
}

// ReadySortKey is a position in the tree's ready lane: an order, and an ID or a Fields.Position.
type ReadySortKey struct{ Order, ID uint64 }

// split returns the hash of p's message group, and the sort key of p within that group.
func (p ReadySortKey) split() (hash uint64, key laneKey) {
	hash, pri := SplitOrder(p.Order)
	return hash, laneKey{pri: pri, id: p.ID}
}

const (
	maxGroupsPerRead = 256              // refilled at once, at most
	groupReadCost    = maxSkipCost / 32 // of a read after which the next message is still unknown; see SkipBudget

	maxFruitlessReads = 100 // keeps group.fruitlessReads, which minRowsToRead doubles, within a uint8
)

// PlanGroupRead says what to read from disk so that q's message groups can deliver their next message. The caller
// performs the read and passes it to FillGroups. The result is nil if no group needs a read now.
//
// The read aims for at most maxRows messages. maxReadAhead is a budget of messages that is divided among the groups.
func (q *Queue) PlanGroupRead(maxRows int, maxReadAhead int64) *GroupRead {
	gs := q.groups

	// Only some of a queue's groups are kept in memory. The one to serve next may first have to be found on disk.
	firstGroup, mustDiscoverGroups := q.groupToRead()
	if mustDiscoverGroups {
		return gs.planGroupDiscovery()
	}
	if firstGroup == nil {
		return nil
	}

	// Read ahead only if all groups are in memory. Otherwise most are dropped from it before they are served again.
	rowsPerGroup := firstGroup.minRowsToRead()
	if gs.allGroupsKnown() {
		rowsPerGroup = max(rowsPerGroup, gs.readAheadPerGroup(maxRows, maxReadAhead))
	}

	// Use the rest of maxRows for the groups that are served after firstGroup.
	maxGroups := min(maxGroupsPerRead, maxRows/rowsPerGroup)
	return &GroupRead{
		Groups:  gs.readsStartingWith(firstGroup, maxGroups),
		Each:    rowsPerGroup,
		MaxTime: gs.readTimeLimit(),
	}
}

// minRowsToRead returns the fewest rows that g's next read should ask for. That is one at first. Each read that found
// only outdated rows quadruples it, to get past them.
func (g *group) minRowsToRead() int {
	const maxDoublings = 12 // 4096 rows
	return 1 << min(2*g.fruitlessReads, maxDoublings)
}

// readsStartingWith chooses the message groups to load in one disk read, and returns where to continue reading each.
// The group first is always included. To save later reads, it adds the groups whose turn comes next and whose next
// message may be cold, up to maxGroups in all.
func (gs *groupScheduler) readsStartingWith(first *group, maxGroups int) []GroupRows {
	reads := []GroupRows{first.nextRead()}

	examined := 0
	gs.eachIdle(func(grp *group) (more bool) {
		examined++
		if examined > 2*maxGroupsPerRead || len(reads) >= maxGroups {
			return false
		}

		if grp != first && grp.needsRefill() {
			reads = append(reads, grp.nextRead())
		}
		return true
	})

	return reads
}

// planGroupDiscovery plans a disk read that finds message groups which are not in memory.
//
// Group hashes form a ring. The groups from knownBehind before the cursor to knownAhead after it are in memory. The
// read covers the rest of the ring, but does not wrap around.
func (gs *groupScheduler) planGroupDiscovery() *GroupRead {
	from := (gs.cursor + gs.knownAhead) % hashSpace
	unknownSpan := hashSpace - gs.knownAhead - gs.knownBehind

	return &GroupRead{
		Sweep:   true,
		From:    from,
		To:      min(hashSpace-1, from+unknownSpan),
		Each:    1, // message per group
		MaxTime: gs.readTimeLimit(),
	}
}

// nextRead returns a read that starts at the first of g's cold messages.
func (g *group) nextRead() GroupRows {
	order := OrderOf(g.hash, g.coldFrom.pri)
	start := ReadySortKey{Order: order, ID: g.coldFrom.id}
	return GroupRows{From: start}
}

// readTimeLimit limits how long a get waits for groups that it does not need: outside the page cache, each costs
// several disk reads. A search for a deliverable message has no limit, because a get would otherwise give up sooner on
// a slow disk; see groupReadCost.
func (gs *groupScheduler) readTimeLimit() time.Duration {
	if gs.searching {
		return 0 // no limit
	}

	return 20 * time.Millisecond
}

// readAheadPerGroup returns how many messages the next disk read should load per group. That is normally a group's full
// share of maxReadAhead, up to maxRows.
func (gs *groupScheduler) readAheadPerGroup(maxRows int, maxReadAhead int64) int {
	groupCount := len(gs.byHash)
	evenShare := maxReadAhead / int64(groupCount)
	share := int(min(evenShare, int64(maxRows)))

	// Groups that load equally many messages run out together, and a few gets would have to reload them all. To stagger
	// them, a read that soon follows a full one spreads its rows over many groups.
	if gs.turns < gs.nextFullRead {
		groupsPerRead := min(groupCount, maxGroupsPerRead)
		return min(share, maxRows/groupsPerRead)
	}

	turnsBetweenFullReads := uint64(maxRows / 4) // each delivery is one turn
	gs.nextFullRead = gs.turns + turnsBetweenFullReads
	return share
}

// groupToRead returns the message group to read from disk so that q can deliver, or nil. discoverGroups means that
// further groups must first be found on disk.
func (q *Queue) groupToRead() (grp *group, discoverGroups bool) {
	if q.groups == nil {
		return nil, false
	}

	// If the next message is in memory, a read is needed only to get past messages suspected of crashing a worker.
	if msg, _ := q.firstReady(); msg != nil {
		result := q.searchUnsuspected()
		return result.readGroup, result.readMoreGroups
	}

	// The messages without a group are read first if it is their turn.
	if _, needsDiskRead := q.firstUngrouped(); needsDiskRead && q.groups.ungroupedNext {
		return nil, false
	}

	return q.groups.nextGroup()
}

// NothingCold reports whether all of q's ready messages are known to be in memory. The caller may then pass a GroupRead
// to FillGroups without performing it. Groups do not notice when their cold messages expire or are moved, and would
// otherwise search through the deleted rows.
func (ix *Index) NothingCold(q *Queue) bool {
	return q.ColdReady() == 0 && !ix.isReplica // a replica's count may be inexact
}

// FillGroups loads the messages that were read from disk for q's message groups, and offers them to waiting gets. The
// data on disk must not have changed since the read. Results that became stale during the read are skipped.
//
// PlanGroupRead plans two kinds of read. A sweep discovers groups on disk, in the order of their hashes and one range
// of hashes at a time. Any other read fetches more messages for groups that are in memory.
func (ix *Index) FillGroups(q *Queue, read *GroupRead) {
	gs := q.groups
	if gs == nil {
		return
	}

	if read.Sweep {
		if !gs.continuesKnownRange(read) {
			return // outdated: it does not start where the hashes discovered so far end
		}

		gs.extendKnownRange(read)
		for i := range read.Groups {
			ix.fillGroup(q, &read.Groups[i], true /* fromGroupScan */)
		}
	} else {
		for i := range read.Groups {
			if gs.isReadCurrent(&read.Groups[i]) {
				ix.fillGroup(q, &read.Groups[i], false /* fromGroupScan */)
			}
		}
	}

	ix.continueGroupSearch(q)   // requests another read if the next message is still unknown
	ix.serveAfterGroupChange(q) // offers the messages to waiting gets
}

// isReadCurrent reports whether read's group is still in memory, and its unread messages still begin where read did.
func (gs *groupScheduler) isReadCurrent(read *GroupRows) bool {
	hash, from := read.From.split()
	grp := gs.byHash[hash]
	return grp != nil && grp.coldFrom == from
}

// continuesKnownRange reports whether sweep began at the end of the known range, the range of hashes within which
// memory knows all groups. A sweep is of no use if that end has moved since it was planned.
func (gs *groupScheduler) continuesKnownRange(sweep *GroupRead) bool {
	knownRangeEnd := (gs.cursor + gs.knownAhead) % hashSpace
	return !gs.allGroupsKnown() && sweep.From == knownRangeEnd
}

// continueGroupSearch requests another background read if q's next message is still unknown after a read of its groups.
// It charges the unsuccessful read to the gets that are searching, so that they give up eventually.
func (ix *Index) continueGroupSearch(q *Queue) {
	gs := q.groups
	gs.searching = q.NeedsRefill() && !ix.NothingCold(q) // a read is needed, and the disk may have messages

	// NeedsRefill is also true for a search past suspected messages, which is charged elsewhere.
	if _, headUnknown := q.firstReady(); headUnknown && gs.searching {
		ix.chargeSkipBudget(q, groupReadCost)
	}

	ix.refills.requestGroupSearch(q)
}

// extendKnownRange adds the hashes that read has scanned on disk to the range of hashes whose groups are all in memory.
func (gs *groupScheduler) extendKnownRange(read *GroupRead) {
	gs.knownAhead += read.To - read.From
	if read.To == hashSpace-1 { // To is exclusive, but no group has the last hash, so count that as scanned too
		gs.knownAhead++
	}

	// The age of the groups that remain on disk will be estimated anew from those just found.
	if len(read.Groups) > 0 {
		gs.undiscoveredSince = 0
	}
}

// fillGroup loads the messages that were read from disk for one message group of q. fromGroupScan means that they
// come from a search for further groups, so this group may not be in memory yet.
func (ix *Index) fillGroup(q *Queue, read *GroupRows, fromGroupScan bool) {
	gs := q.groups
	hash := read.groupHash()

	// A full or resting group cannot deliver, so its messages stay on disk. Monitoring still needs their age.
	existing := gs.byHash[hash]
	if existing != nil && (gs.atLimit(existing) || existing.isResting) {
		gs.noteColdAge(existing, read.Rows)
		return
	}

	// beginUpdate creates the group if necessary. endUpdate gives it its new place in the delivery order.
	grp := gs.beginUpdate(hash)
	firstUnread := read.firstUnread()
	if existing == nil || grp.coldFrom.less(firstUnread) {
		grp.coldFrom = firstUnread // the group's next read continues where this one stopped
	}

	ix.loadGroupRows(q, grp, read)
	if fromGroupScan {
		gs.estimateUndiscoveredAgeFrom(grp) // grp is a sample of the groups that the scan has yet to reach
	}

	gs.endUpdate(grp)

	// If the read stopped before it found a message, grp needs another. Do not keep the other groups waiting for that.
	if len(read.Rows) == 0 && read.hasMore() {
		gs.letNextGroupGoFirst(grp, hash)
	}
}

// estimateUndiscoveredAgeFrom takes grp as a sample of how long the groups that are not in memory have been waiting.
func (gs *groupScheduler) estimateUndiscoveredAgeFrom(grp *group) {
	gs.undiscoveredSince = earlier(gs.undiscoveredSince, grp.coldSince)
}

// groupHash returns the hash of the group that was read.
func (read *GroupRows) groupHash() uint64 {
	hash, _ := read.From.split()
	return hash
}

// hasMore reports whether the read stopped before the end of the group's rows.
func (read *GroupRows) hasMore() bool { return read.firstUnread() != noCold }

// noteColdAge records since when grp's cold messages have been waiting, unless that is already known. rows are the
// first of those messages. After a restart, nothing else tells their age.
func (gs *groupScheduler) noteColdAge(grp *group, rows []Row) {
	ageUnknown := grp.coldSince == 0
	if ageUnknown && len(rows) > 0 {
		grp.coldSince = rows[0].Since()
		gs.updateAgeHeap(grp)
	}
}

// firstUnread returns where the group's unread rows begin, or noCold if it has none.
func (read *GroupRows) firstUnread() laneKey {
	if read.Next == (ReadySortKey{}) {
		return noCold
	}
	_, next := read.Next.split()
	return next
}

// letNextGroupGoFirst skips the turn of grp if it is next, so that its fruitless reads do not hold up other groups.
func (gs *groupScheduler) letNextGroupGoFirst(grp *group, hash uint64) {
	if first, _ := gs.nextGroup(); first == grp {
		gs.skipTurn(hash, groupReadCost)
	}
}

// loadGroupRows adds the rows that were read from disk to the ready messages of the group grp. It skips those that are
// outdated or already in memory.
func (ix *Index) loadGroupRows(q *Queue, grp *group, read *GroupRows) {
	ix.noteLoaded(len(read.Rows))

	loadedAny := false
	for i := range read.Rows {
		row := &read.Rows[i]
		if ix.isLoadedOrStale(&grp.ready, row) {
			continue
		}

		msg := q.messageFromRow(row, LaneReady)
		ix.memory.track(msg)
		msg.state = Ready
		grp.ready.put(msg)
		q.warmReady++
		loadedAny = true

		// Estimate how long the messages that remain on disk have waited, by the last one loaded.
		grp.coldSince = msg.deliverableSince()
	}

	// Each fruitless read in a row makes the next one larger.
	if loadedAny || !grp.needsRefill() {
		grp.fruitlessReads = 0
	} else {
		grp.fruitlessReads = min(grp.fruitlessReads+1, maxFruitlessReads)
	}
}

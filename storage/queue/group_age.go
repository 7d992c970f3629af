package queue

import (
	"container/heap"
	"slices"
)

// A group at its limit gets no turns, so its messages can grow old unseen. The groups that have ready messages and
// slots or a rest are therefore kept in order of age: in groupScheduler.blockedAges if a retry blocks them, and
// otherwise in groupScheduler.runningAges.

// groupAges is a heap of groups, oldest first.
type groupAges []groupAge

type groupAge struct {
	since int64 // Unix ms
	group *group
}

// ageHeapOf returns the heap in which grp belongs, depending on whether a retry blocks it.
func (gs *groupScheduler) ageHeapOf(grp *group) *groupAges {
	if grp.isBlocked {
		return &gs.blockedAges
	}
	return &gs.runningAges
}

// updateAgeHeap adds, moves or removes grp in the heaps that sort groups by their oldest ready message. Monitoring uses
// them to find messages that have waited long behind another job of their group. A group is listed only while it has
// both a ready message and a running job, blocking retry or rest.
func (gs *groupScheduler) updateAgeHeap(grp *group) {
	oldestReady := grp.waitingBehindSlotsSince()

	// There is one heap for groups that a retry blocks, and one for the rest. Take grp out of its heap if nothing waits
	// any more, or if it now belongs in the other one.
	nowBlocked := grp.blockingRetries > 0 && gs.atLimit(grp)
	leavesHeap := oldestReady == 0 || nowBlocked != grp.isBlocked
	if grp.ageHeapPos != 0 && leavesHeap { // positions count from 1, and 0 means in neither heap
		heap.Remove(gs.ageHeapOf(grp), int(grp.ageHeapPos-1))
	}

	grp.isBlocked = nowBlocked // selects the heap that ageHeapOf returns
	if oldestReady != 0 {
		gs.ageHeapOf(grp).setWaitingSince(grp, oldestReady)
	}
}

// waitingBehindSlotsSince returns since when, in Unix ms, g's oldest ready message has been deliverable. It returns 0
// if there is none, or if g has no rest, running job or blocking retry (g.slots) for it to wait behind.
func (g *group) waitingBehindSlotsSince() int64 {
	if g.slots <= 0 && !g.isResting {
		return 0
	}

	since := g.oldestCold() // among the cold messages
	if g.ready.head != nil {
		since = earlier(since, g.ready.head.deliverableSince())
	}
	return since
}

// setWaitingSince records since when grp's oldest message has waited, and moves grp to its place in the heap. It adds
// grp if necessary.
func (h *groupAges) setWaitingSince(grp *group, since int64) {
	if grp.ageHeapPos == 0 {
		h.Push(grp) // only appends; heap.Fix below restores the order
	}

	i := int(grp.ageHeapPos - 1) // positions start at 1
	(*h)[i].since = since
	heap.Fix(h, i)
}

// oldestCold returns since when, in Unix ms, g's oldest cold message has waited, or 0 if there is none.
func (g *group) oldestCold() int64 {
	if !g.mayHaveCold() {
		return 0
	}
	return g.coldSince
}

// oldest returns since when g's oldest ready message has waited, in Unix ms, or 0 if there is none.
//
// For its cold messages, g just remembers a time, which stays even if they are removed. Pass false for includeCold if
// the queue has no such messages left, so that this outdated time is ignored.
func (g *group) oldest(includeCold bool) int64 {
	if includeCold {
		return earlier(g.ready.oldest(), g.oldestCold())
	}
	return g.ready.oldest()
}

// oldest returns since when the oldest ready message of any group has waited, in Unix ms, or 0 if there is none. With
// many idle groups, the result is an estimate. See group.oldest for includeCold.
func (gs *groupScheduler) oldest(includeCold bool) int64 {
	// Groups with a running job, a blocking retry or a rest are already sorted by age.
	since := earlier(gs.blockedAges.oldest(includeCold), gs.runningAges.oldest(includeCold))

	// Idle groups are not, and may be too many to visit. Sample those that will be served next.
	gs.eachInTurn(groupsSampled, func(grp *group) bool {
		since = earlier(since, grp.oldest(includeCold))
		return true
	})

	if includeCold && !gs.allGroupsKnown() {
		since = earlier(since, gs.undiscoveredSince) // an estimate for the groups that are not in memory
	}
	return since
}

// oldest estimates since when the oldest ready message of the heap's groups has waited, in Unix ms. It returns 0 if it
// finds none. See group.oldest for includeCold.
func (h groupAges) oldest(includeCold bool) (since int64) {
	// The top group's recorded age is stale if its oldest cold message has been removed, so look at several groups.
	for i, age := range h[:min(len(h), maxSamples)] {
		since = earlier(since, age.group.oldest(includeCold))

		// A small sample is enough. Go on toward maxSamples only while no message has been found.
		if since != 0 && i >= groupsSampled {
			break
		}
	}
	return since
}

// markAgeUnsure notes that the cached age of a group's oldest cold message must be read again, because op may take that
// message out of the group. Call it before applying op. gs may be nil.
func (gs *groupScheduler) markAgeUnsure(op *Op) {
	if gs == nil || gs.hasSlot(op.ID) { // a reserved or retrying message is not among the ready ones
		return
	}

	if grp := gs.byHash[op.GroupHash]; grp != nil && grp.mayHaveCold() {
		grp.ageUnsure = true
	}
}

// PlanAgeRead plans a disk read that corrects the ages of one queue's message groups. The caller performs the read and
// passes it to FillAges. Both results are nil if a random sample of queues has no age to correct.
//
// For monitoring, a group remembers the age of its oldest cold message. After a removal, that age is unsure, because
// the removed message may have been the oldest.
func (ix *Index) PlanAgeRead() (*Queue, *GroupRead) {
	// One row gives a group's age, but rows of removed messages may still precede it on disk.
	const rowsPerGroup = 64

	// Only busy groups, which run a job, rest or wait for a retry, need this. The others are read in their turn.
	hasBusyGroups := ix.allGroups.slots != 0 || ix.allGroups.resting != 0
	if !hasBusyGroups {
		return nil, nil
	}

	// Each queue and each group examined uses up one sample. The map's order makes the choice random.
	samplesLeft := maxSamples
	for _, q := range ix.catalog.byNumber {
		samplesLeft--
		if samplesLeft < 0 {
			break
		}
		if q.groups == nil || q.stopped {
			continue
		}

		groups, sampled := q.groups.groupsOfUnsureAge()
		samplesLeft -= sampled
		if groups != nil {
			return q, &GroupRead{Groups: groups, Each: rowsPerGroup}
		}
	}
	return nil, nil
}

// groupsOfUnsureAge returns a disk read request for each group whose oldest cold message may have been removed, and how
// many groups it has examined. It looks near the top of both heaps, where the oldest groups are.
func (gs *groupScheduler) groupsOfUnsureAge() (reads []GroupRows, sampled int) {
	for _, ages := range [...]groupAges{gs.blockedAges, gs.runningAges} {
		for _, age := range ages[:min(len(ages), maxSamples)] {
			grp := age.group
			needsRead := grp.ageUnsure && grp.mayHaveCold()
			if needsRead && len(reads) < maxGroupsPerRead {
				reads = append(reads, grp.nextRead())
			}
			sampled++
		}
	}
	return reads, sampled
}

// FillAges corrects the ages that monitoring shows for q's groups, using the rows of a read that PlanAgeRead planned.
// It loads no messages. The data on disk must not have changed since the read.
func (ix *Index) FillAges(q *Queue, read *GroupRead) {
	scheduler := q.groups
	for _, found := range read.Groups {
		// Skip a group that has left memory, or whose cold messages no longer begin where the read did.
		if scheduler == nil || !scheduler.isReadCurrent(&found) {
			continue
		}

		grp := scheduler.beginUpdate(found.groupHash())
		ix.correctColdAge(grp, &found)
		scheduler.endUpdate(grp)
	}

	ix.serveAfterGroupChange(q)
}

// correctColdAge updates since when grp's oldest cold message has waited. That message is the first of the rows found
// on disk that is neither in memory nor outdated.
func (ix *Index) correctColdAge(grp *group, found *GroupRows) {
	oldest := slices.IndexFunc(found.Rows, func(row Row) bool { return !ix.isLoadedOrStale(&grp.ready, &row) })

	switch {
	case oldest >= 0:
		grp.coldSince = found.Rows[oldest].Since()
		grp.ageUnsure = false
	case found.Next == ReadySortKey{}: // the group has no further rows
		grp.coldFrom = noCold
		grp.ageUnsure = false
	default: // no row qualified, so move the start of the next read past them
		grp.coldFrom = found.firstUnread()
	}
}

func (h groupAges) Len() int           { return len(h) }
func (h groupAges) Less(i, j int) bool { return h[i].since < h[j].since }

func (h groupAges) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]

	// Each group knows its position in the heap, counted from 1.
	h[i].group.ageHeapPos = int32(i + 1)
	h[j].group.ageHeapPos = int32(j + 1)
}

// Push appends item, a *group, and records its position. It implements heap.Interface.
func (h *groupAges) Push(item any) {
	grp := item.(*group)
	*h = append(*h, groupAge{group: grp})
	grp.ageHeapPos = int32(len(*h))
}

// Pop removes and returns the last group, and marks it as being in no heap. It implements heap.Interface.
func (h *groupAges) Pop() any {
	last := len(*h) - 1
	grp := (*h)[last].group

	(*h)[last] = groupAge{}
	grp.ageHeapPos = 0
	*h = (*h)[:last]
	return grp
}

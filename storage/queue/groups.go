package queue

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"

	"qserver/internal/value"
	"qserver/storage/settings"
)

// Message groups share a queue's workers, and may limit how many of their messages are reserved at once. In the tree, a
// group is a key range of the ready lane. group_scheduler.go decides whose turn it is, and group_read.go which rows
// that needs. This file has the slots.
//
// A message takes a slot of its group when it is reserved, and keeps it until it is ready again or the record of its
// outcome is applied. To free it when the reservation ends would let a successor overtake a retry whose record is not
// staged yet.

// The limits on a grouped message.
const (
	MaxGroupName     = value.MaxName // bytes
	MaxGroupPriority = 1<<priorityBits - 1
)

const (
	priorityBits = 16

	// FirstGroupHash is the least hash of a group, which puts grouped messages behind every priority of the others.
	FirstGroupHash = 1 << (32 - priorityBits)
)

// HashGroup returns the 48-bit number that identifies a message group in log records and in keys on disk, or 0 for "".
// The computation is part of those formats, and must not change.
func HashGroup(name string) uint64 {
	if name == "" {
		return 0
	}

	sum := sha256.Sum256([]byte(name))
	hash := binary.BigEndian.Uint64(sum[:]) >> priorityBits

	const lastGroupHash = hashSpace - 2 // a group's key range ends at hash+1, which must fit in 48 bits too
	return min(max(hash, FirstGroupHash), lastGroupHash)
}

// OrderOf returns the number that sorts a message in the tree's ready lane. Without a group, that is its priority.
func OrderOf(groupHash uint64, pri uint32) uint64 { return groupHash<<priorityBits | uint64(pri) }

// SplitOrder unpacks a sort key that OrderOf has made into the message's group hash and priority.
func SplitOrder(order uint64) (groupHash uint64, pri uint32) {
	groupHash = order >> priorityBits
	if groupHash < FirstGroupHash {
		return 0, uint32(order) // the message has no group, so its priority may use 32 bits
	}

	return groupHash, uint32(order & MaxGroupPriority)
}

// SetGroup assigns m to a message group before it is enqueued. Call it after SetFields, which would overwrite the
// group.
func (m *Message) SetGroup(name string, limit settings.GroupLimit) {
	if name == "" {
		return
	}

	if m.fields == nil {
		m.fields = new(Fields)
	}
	m.fields.GroupName = name
	m.fields.GroupHash = HashGroup(name)
	m.fields.GroupLimit = limit
}

// GroupLimitOf returns the concurrency limit that msg's group has while msg is its latest delivery. It returns 0 if
// msg has no group.
func (ix *Index) GroupLimitOf(msg *Message) settings.GroupLimit { return ix.rules.groupLimitOf(msg) }

// groupLimitOf returns the concurrency limit for msg's group: the one that msg carries, or else its queue's, or else
// GroupUnlimited. It returns 0 if msg has no group.
func (t *ruleTable) groupLimitOf(msg *Message) settings.GroupLimit {
	if msg.fields.groupHash() == 0 {
		return 0
	}

	queueLimit := t.settingsOf(msg.queue).GroupLimit
	return cmp.Or(msg.fields.GroupLimit, queueLimit, settings.GroupUnlimited)
}

// slot is the part of its group's limit that one message takes.
type slot struct {
	group *group
	due   int64 // of the retry that holds it, Unix ms; 0: a reservation has it
}

// isBlockingRetry reports whether s belongs to a delayed retry that blocks its group, rather than to a reservation.
func (s slot) isBlockingRetry() bool { return s.due != 0 }

// Hold is the slot that the retry of an ordered message keeps until it is due or removed.
type Hold struct {
	ID        uint64
	Stamp     uint64 // see Row.Stamp
	GroupHash uint64
	Due       int64
	Queue     uint32
	Limit     settings.GroupLimit // the message's own
}

// takeSlot counts msg, which is being reserved, against the concurrency limit of its group, if it has one.
func (all *allGroups) takeSlot(msg *Message, rules *ruleTable) {
	hash := msg.fields.groupHash()
	if hash == 0 {
		return // msg has no group
	}

	gs := all.ensureScheduler(msg.queue, rules)
	gs.takeSlot(msg.ID, hash, 0 /* retryDue */, msg.fields)
}

// takeSlot counts message id against the concurrency limit of the group with this hash. A message counts only once, so
// any slot that it already has is replaced.
//
// retryDue is 0 if the message is being delivered. Otherwise the message waits for a retry, and blocks the group until
// that time. fields has the message's group limit, and may have the group's name.
func (gs *groupScheduler) takeSlot(id, hash uint64, retryDue int64, fields *Fields) {
	grp := gs.beginUpdate(hash)
	oldSlot, hadSlot := gs.slots[id]
	if hadSlot {
		gs.countSlot(oldSlot, -1)
	}

	// The group has now had its turn, so it goes behind the groups that are equally busy. It also adopts this message's
	// limit. A retry that merely keeps the slot of its failed delivery is not a new turn.
	isDelivery := retryDue == 0
	if !hadSlot || isDelivery {
		gs.turns++
		grp.limit = fields.GroupLimit
		grp.name = cmp.Or(fields.GroupName, grp.name)
		grp.turn = gs.turns
	}

	newSlot := slot{group: grp, due: retryDue}
	gs.slots[id] = newSlot
	gs.countSlot(newSlot, 1)
	gs.endUpdate(grp)
}

// hasSlot reports whether message id counts against its group's concurrency limit.
func (gs *groupScheduler) hasSlot(id uint64) bool { return gs.slots[id].group != nil }

// freeSlot stops counting message id against its group's concurrency limit, if it was counted. gs may be nil.
func (gs *groupScheduler) freeSlot(id uint64) {
	if gs == nil {
		return
	}

	freed, ok := gs.slots[id]
	if !ok {
		return
	}

	delete(gs.slots, id)
	gs.compactIfSparse()

	// Update the group's count, and with it the group's place in the delivery order.
	gs.beginUpdate(freed.group.hash)
	gs.countSlot(freed, -1)
	gs.endUpdate(freed.group)
}

// countSlot adds delta, 1 or -1, to the counters that include groupSlot in its group, its queue (gs) and the server
// (gs.all). A slot is one message's share of a group's concurrency limit. It belongs to a delivery, or to a delayed
// retry that blocks the group.
func (gs *groupScheduler) countSlot(groupSlot slot, delta int32) {
	groupSlot.group.slots += delta
	gs.all.slots += int64(delta)

	if groupSlot.isBlockingRetry() {
		groupSlot.group.blockingRetries += delta
		gs.blockingRetries += int64(delta)
		gs.all.blockingRetries += int64(delta)
	}
}

// withHoldIfOrdered completes and returns the fields of a record that delays msg. If msg's group is ordered, it sets
// Holds, so that the rest of the group waits for msg's retry. fields may be nil.
func (t *ruleTable) withHoldIfOrdered(msg *Message, fields *Fields) *Fields {
	if t.groupLimitOf(msg) != settings.GroupOrdered {
		return fields
	}

	if fields == nil {
		fields = new(Fields)
	}
	fields.Holds = true
	fields.GroupLimit = msg.fields.GroupLimit // a replica may not have msg in memory to look up the limit
	return fields
}

// applyToGroupSlots updates the concurrency limit of a message group for the log record op. A message took one slot of
// that limit when it was reserved. op normally frees the slot, but a retry that must block its group keeps it.
//
// Call it before op changes anything else. It returns the queue whose groups may have changed, or nil. The caller must
// pass that queue to serveAfterGroupChange.
func (ix *Index) applyToGroupSlots(q *Queue, op *Op) (changed *Queue) {
	if op.GroupHash == 0 || op.Withholds { // the message has no group, or keeps its slot for now
		return nil
	}

	changed = q
	switch {
	case op.isBlockingRetry():
		ix.keepGroupSlotForRetry(q, op)
	case op.Kind == KindRelease, op.Kind == KindRemove, op.Kind == KindBury:
		q.freeGroupSlot(op)
	case op.Kind == KindRedrive: // moves the message to q from the queue op.From
		source := ix.catalog.byNumber[op.From]
		if source == nil {
			return nil
		}
		source.freeGroupSlot(op)
		changed = source
	case op.setsGroupLimit() && q.groups != nil:
		q.groups.applyGroupLimit(op)
	default:
		return nil
	}

	// A queue stops searching for a message once it has skipped too many blocked groups. This group may be able to
	// deliver now, so let the search start over.
	ix.reservationLimit.resumeGroupSearch(op.Msg, ix.rules)
	return changed
}

// keepGroupSlotForRetry gives the message that op delays a slot of its group until the retry is due.
func (ix *Index) keepGroupSlotForRetry(q *Queue, op *Op) {
	gs := ix.allGroups.ensureScheduler(q, ix.rules)
	gs.takeSlot(op.ID, op.GroupHash, op.NewDue, op.More)
}

// isBlockingRetry reports whether op schedules a retry for which the rest of the message's group must wait.
func (op *Op) isBlockingRetry() bool { return op.Kind == KindRelease && op.More.blocksGroup() }

// setsGroupLimit reports whether op gives its message a new group limit. That travels in the fields of a KindCount.
func (op *Op) setsGroupLimit() bool {
	hasGroupLimit := op.More != nil && op.More.GroupLimit != 0
	return op.Kind == KindCount && hasGroupLimit
}

// freeGroupSlot frees the slot, if any, of the message that op releases, moves or removes. q need not have groups.
func (q *Queue) freeGroupSlot(op *Op) {
	q.groups.markAgeUnsure(op) // the message may have been its group's oldest
	q.groups.freeSlot(op.ID)
}

// applyGroupLimit sets the concurrency limit of a message group to the one in op's fields. A group takes its limit from
// its deliveries, so this applies only if op's message has a slot: it is reserved, or blocks the group as a retry.
func (gs *groupScheduler) applyGroupLimit(op *Op) {
	if _, hasSlot := gs.slots[op.ID]; !hasSlot {
		return
	}

	grp := gs.beginUpdate(op.GroupHash)
	grp.limit = op.More.GroupLimit
	gs.endUpdate(grp)
}

// serveAfterGroupChange offers q's messages to waiting gets, because a group may have fallen below its concurrency
// limit. It then frees q's group scheduler if no group is left.
func (ix *Index) serveAfterGroupChange(q *Queue) {
	ix.serveWaiters(q)

	gs := q.groups
	if gs == nil {
		return
	}

	noGroupsLeft := len(gs.byHash) == 0 && gs.allGroupsKnown() // neither in memory nor on disk
	if noGroupsLeft {
		ix.allGroups.dropScheduler(q)
	}
}

// RestoreHold makes a message group wait for a delayed retry again, from a hold that was read from disk. Call it after
// RestoreQueue or Unload.
func (ix *Index) RestoreHold(hold Hold) {
	q := ix.catalog.byNumber[hold.Queue]
	if q == nil || hold.Stamp <= q.purgedID {
		return // the queue is gone, or the message was purged
	}

	gs := ix.allGroups.ensureScheduler(q, ix.rules)
	gs.takeSlot(hold.ID, hold.GroupHash, hold.Due, &Fields{GroupLimit: hold.Limit})
	ix.refills.requestGroupSearch(q)
}

// There may be millions of groups, so estimates and periodic checks look only at a sample.
const (
	groupsSampled = 64   // the groups that one estimate usually looks at
	maxSamples    = 2048 // the most queues, groups or slots in one sample
)

// FreeLostHolds unblocks message groups that wait for a lost retry, and returns the number of such retries. Each call
// examines only a random sample.
//
// A retry blocks its ordered group by holding the group's only delivery slot. It is lost if it is due, but was not
// found on disk. Only corruption causes that, and the group would otherwise stay blocked until a repair.
func (ix *Index) FreeLostHolds() (freed int) {
	// Each queue and each slot examined costs 1. The order of the maps makes the sample random.
	budget := maxSamples
	for _, q := range ix.catalog.byNumber {
		budget--
		if budget < 0 || ix.allGroups.blockingRetries == 0 {
			break
		}
		if q.groups == nil || q.groups.blockingRetries == 0 {
			continue
		}

		lostIDs, sampled := ix.sampleLostHolds(q, budget)
		budget -= sampled
		if len(lostIDs) == 0 {
			continue
		}

		for _, messageID := range lostIDs {
			q.groups.freeSlot(messageID)
		}
		freed += len(lostIDs)
		ix.serveAfterGroupChange(q)
	}
	return freed
}

// sampleLostHolds returns the message IDs of retries that block a group of q and are due, but were not found on disk.
// It examines the messages that count against their groups' limits (slots), and stops once their number, sampled,
// exceeds budget.
func (ix *Index) sampleLostHolds(q *Queue, budget int) (lostIDs []uint64, sampled int) {
	for id, groupSlot := range q.groups.slots {
		if ix.isLostHold(q, id, groupSlot) {
			lostIDs = append(lostIDs, id)
		}

		sampled++
		if sampled > budget {
			break
		}
	}

	return lostIDs, sampled
}

// isLostHold reports whether a group waits for a retry that will never come. That is so if message id blocks the group
// with groupSlot and is due, but cannot be found. See FreeLostHolds.
func (ix *Index) isLostHold(q *Queue, id uint64, groupSlot slot) bool {
	overdue := groupSlot.isBlockingRetry() && groupSlot.due <= ix.now
	if !overdue {
		return false
	}
	if !ix.timers.isLoaded(q, groupSlot.due, id) {
		return false // its part of the delayed messages has yet to be read from disk
	}
	if q.findDelayed(groupSlot.due, id) != nil {
		return false // it is in memory
	}

	// It should have been loaded by now, unless its row on disk was skipped because the message has changed since.
	return !ix.memory.isStaleOnDisk(id)
}

// BusyGroup is a message group that has reserved messages, or a retry that holds it.
type BusyGroup struct {
	Hash     uint64
	Name     string // "" if this server has not delivered any of its messages; message HeldBy has it
	Limit    settings.GroupLimit
	Reserved int64
	HeldBy   uint64 // ID of a retry that keeps a slot; 0: none
	Full     bool   // its limit allows no further delivery
}

// BusyGroups returns, in no particular order, the message groups of q that have reserved messages or are blocked by a
// retry. It examines at most maxMessages such messages, and complete is false if there were more.
func (ix *Index) BusyGroups(q *Queue, maxMessages int) (busy []BusyGroup, complete bool) {
	gs := q.groups
	if gs == nil {
		return nil, true
	}

	// The result shows each group's concurrency limit, so refresh the cached setting first.
	gs.syncDefaultLimit(ix.rules.settingsOf(q).GroupLimit)

	indexOf := make(map[*group]int)
	examined := 0
	for messageID, slot := range gs.slots { // one for each reserved message or blocking retry
		if examined >= maxMessages {
			return busy, false
		}
		examined++

		i, known := indexOf[slot.group]
		if !known {
			i = len(busy)
			indexOf[slot.group] = i
			busy = append(busy, gs.newBusyGroup(slot.group))
		}
		if slot.isBlockingRetry() {
			busy[i].noteBlockingRetry(messageID)
		}
	}

	return busy, true
}

// newBusyGroup returns a summary of grp. It counts blocking retries as reserved, which noteBlockingRetry corrects.
func (gs *groupScheduler) newBusyGroup(grp *group) BusyGroup {
	return BusyGroup{
		Hash:     grp.hash,
		Name:     grp.name,
		Limit:    gs.limitOf(grp),
		Reserved: int64(grp.slots),
		Full:     gs.atLimit(grp),
	}
}

// noteBlockingRetry records that message id, which b has counted as reserved, is in fact a retry that blocks the group.
// HeldBy keeps the lowest such ID.
func (b *BusyGroup) noteBlockingRetry(id uint64) {
	b.Reserved--
	if b.HeldBy == 0 || id < b.HeldBy {
		b.HeldBy = id
	}
}

// GroupsFull reports whether q has ready messages, but all of them are in groups that rest or are at their limit.
func (ix *Index) GroupsFull(q *Queue) bool {
	if q.groups == nil {
		return false
	}

	readyCount := q.ColdReady() + int64(q.readyInMemory()) // on disk and in memory
	if readyCount <= 0 {
		return false
	}

	ix.syncGroups(q)
	msg, needsDiskRead := q.firstReady()
	return msg == nil && !needsDiskRead
}

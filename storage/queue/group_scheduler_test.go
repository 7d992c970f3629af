package queue

import (
	"reflect"
	"testing"

	"qserver/storage/settings"
)

// restoredWithGroups returns an index with a queue whose groups are all cold.
func restoredWithGroups(limit settings.GroupLimit) (*Index, *Queue) {
	ix := NewIndex()
	ix.RestoreSettings(settings.Scope{Name: "q"}, settings.Values{Has: settings.HasGroupLimit, GroupLimit: limit})
	ix.RestoreQueue(QueueRow{Num: 1, Name: "q", Totals: Totals{Live: 1 << 20}, Grouped: true}, 0)
	return ix, ix.catalog.byNumber[1]
}

// Otherwise the search after a start loads the head of every held group, and the first get files all of them again under the lock.
func TestHeldGroupsAreFullBeforeTheFirstGet(t *testing.T) {
	ix, q := restoredWithGroups(settings.GroupOrdered)
	for id := uint64(1); id <= 3; id++ {
		ix.RestoreHold(Hold{ID: id, Stamp: id, GroupHash: FirstGroupHash + id, Due: 1, Queue: q.Num})
	}
	if r := q.groups; r.blockingRetries != 3 || len(r.busy) != 0 {
		t.Errorf("%d holds, and %d of their groups may deliver; want 3 and 0", r.blockingRetries, len(r.busy))
	}
}

func TestSlotsAreCopiedOnlyOnceMostAreFree(t *testing.T) {
	const slots = 10_000
	_, q := restoredWithGroups(settings.GroupUnlimited)
	r := q.groups
	each := func(from, to uint64, do func(id uint64)) {
		for id := from; id < to; id++ {
			do(id)
		}
	}
	each(0, slots, func(id uint64) { r.takeSlot(id, FirstGroupHash, 0, &Fields{}) })
	large := reflect.ValueOf(r.slots).UnsafePointer()

	each(slots, slots+200, func(id uint64) { r.takeSlot(id, FirstGroupHash+id, 0, &Fields{}) })
	each(slots, slots+200, r.freeSlot)
	if reflect.ValueOf(r.slots).UnsafePointer() != large {
		t.Errorf("200 short-lived groups caused a copy of %d slots", slots)
	}

	large = reflect.ValueOf(r.slots).UnsafePointer()
	each(1, slots, r.freeSlot)
	if reflect.ValueOf(r.slots).UnsafePointer() == large || len(r.slots) != 1 {
		t.Errorf("%d slots are left, in the memory for %d; want 1 in a smaller map", len(r.slots), slots)
	}
}

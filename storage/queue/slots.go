package queue

import (
	"slices"
	"time"
	"unsafe"
)

// The statistics count each waiting get as an idle worker, and each connection with a message as a busy one. A worker
// whose slots share a few connections would thus look like one or two. If it declares its slots, each of its messages
// counts as a busy worker, and its waiting get stands for all the free slots.
//
// A process may contain several such workers, usually for different queues. A worker's busy slots are therefore taken
// to be the messages that its process holds from the queues on which it waits.

const (
	// freeSlotsLast is how long free slots still count after their get has ended. It bridges the round trip to the next
	// get, and is short so that a frozen worker does not look idle.
	freeSlotsLast = time.Second

	// maxSlotQueues bounds the memory and work for one get. In its further queues, it counts as one idle worker.
	maxSlotQueues = 64

	sharedSlotsCost = int64(unsafe.Sizeof(sharedSlots{})) + 200 // with the smallest map in sharedProcess.busySlots
)

// sharedSlots describes the slots that share a session.
type sharedSlots struct {
	count int

	// These describe the session's latest waiting get.
	queues   []*Queue
	waitedAt time.Duration // monotonic time at which it ended
}

// SetSlots records that h belongs to a worker that runs up to count jobs at once, on shared connections. Call it until
// it returns true: it has no effect if the session has joined no process or has a reservation.
func (h *Holder) SetSlots(count int) bool {
	if h.sharedProcess == nil || h.heldCount > 0 {
		return false
	}

	h.slots = &sharedSlots{count: count}
	return true
}

// addBusySlots counts the start (1) or end (-1) of a reservation from q, by a session that has declared slots.
func (p *sharedProcess) addBusySlots(q *Queue, change int) {
	if p.busySlots == nil {
		p.busySlots = map[*Queue]int{}
	}

	p.busySlots[q] += change
	if p.busySlots[q] == 0 {
		delete(p.busySlots, q)
	}
}

// noteWaitOfSlots records that a get begins to wait, on a session that has declared slots.
func (ws *workers) noteWaitOfSlots(waiter *Waiter) {
	if ws.withFreeSlots == nil {
		ws.withFreeSlots = map[*Holder]struct{}{}
	}
	ws.withFreeSlots[waiter.Holder] = struct{}{}

	slots := waiter.Holder.slots
	clear(slots.queues)
	slots.queues = slots.queues[:0]
	for i := range min(len(waiter.entries), maxSlotQueues) {
		if q := waiter.entries[i].queue; q != nil && !slices.Contains(slots.queues, q) {
			slots.queues = append(slots.queues, q)
		}
	}
}

// closeSlots is called when a session that has declared slots ends. Its leases still count as busy workers.
func (ws *workers) closeSlots(holder *Holder) {
	delete(ws.withFreeSlots, holder)
	holder.slots.queues = nil
}

// freeSlots returns the number of slots that h's gets currently stand for.
func (h *Holder) freeSlots(monotonicNow time.Duration) int64 {
	if h.slots == nil || len(h.slots.queues) == 0 {
		return 0
	}

	free := h.slots.count
	for _, q := range h.slots.queues {
		free -= h.sharedProcess.busySlots[q]
	}

	switch {
	case h.workerStats.waiting:
		return int64(max(free, 1))
	case monotonicNow-h.slots.waitedAt < freeSlotsLast:
		return int64(max(free, 0))
	}
	return 0
}

// slotsWithoutGet returns freeSlots, less the one that Counts.Waiters includes as a waiting get.
func (h *Holder) slotsWithoutGet(monotonicNow time.Duration) int64 {
	free := h.freeSlots(monotonicNow)
	if h.workerStats.waiting {
		return free - 1
	}
	return free
}

// SlotsWithoutGets returns the idle workers of q that Counts.Waiters lacks, because they have no get of their own.
func (ix *Index) SlotsWithoutGets(q *Queue, monotonicNow time.Duration) (sum int64) {
	for holder := range ix.workers.withFreeSlots {
		if slices.Contains(holder.slots.queues, q) {
			sum += holder.slotsWithoutGet(monotonicNow)
		}
	}
	return sum
}

// AllSlotsWithoutGets returns SlotsWithoutGets for every queue, in one pass over the workers.
func (ix *Index) AllSlotsWithoutGets(monotonicNow time.Duration) map[*Queue]int64 {
	if len(ix.workers.withFreeSlots) == 0 {
		return nil
	}

	byQueue := map[*Queue]int64{}
	for holder := range ix.workers.withFreeSlots {
		slots := holder.slotsWithoutGet(monotonicNow)
		for _, q := range holder.slots.queues {
			byQueue[q] += slots
		}
	}
	return byQueue
}

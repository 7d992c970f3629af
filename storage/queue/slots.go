package queue

import (
	"slices"
	"time"
)

// The statistics count each waiting get as an idle worker, and each connection with a message as a busy one. A worker
// whose slots share a few connections would thus look like one or two. If it declares its slots, each of its messages
// counts as a busy worker, and its waiting get stands for all the free slots.
//
// A process may contain several such workers, usually for different queues. A worker's busy slots are therefore taken
// to be the messages that its process holds from the queues on which it waits.

// freeSlotsLast is how long free slots still count after their get has ended. It bridges the round trip to the next
// get, and is short so that a frozen worker does not look idle.
const freeSlotsLast = time.Second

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
	h.sharedProcess.slotHolders = append(h.sharedProcess.slotHolders, h)
	return true
}

// noteWait records that a get begins to wait.
func (s *sharedSlots) noteWait(waiter *Waiter) {
	clear(s.queues)
	s.queues = s.queues[:0]

	for i := range waiter.entries {
		if q := waiter.entries[i].queue; q != nil {
			q.consumers.hadSharedSlots = true
			s.queues = append(s.queues, q)
		}
	}
}

// closeSlots is called when the session of h ends. Its leases still count as busy workers.
func (h *Holder) closeSlots() {
	proc := h.sharedProcess
	proc.slotHolders = slices.DeleteFunc(proc.slotHolders, func(other *Holder) bool { return other == h })
	h.slots.queues = nil
}

// freeSlots returns the number of slots that h's gets currently stand for.
func (h *Holder) freeSlots(monotonicNow time.Duration) int64 {
	if h.slots == nil || len(h.slots.queues) == 0 {
		return 0
	}

	free := h.slots.count
	for _, holder := range h.sharedProcess.slotHolders {
		for _, q := range h.slots.queues {
			if list := holder.listFor(q); list != nil {
				free -= list.inProgress
			}
		}
	}

	switch {
	case h.workerStats.waiting:
		return int64(max(free, 1))
	case monotonicNow-h.slots.waitedAt < freeSlotsLast:
		return int64(max(free, 0))
	}
	return 0
}

// slotsWithoutGet returns freeSlots, less the one that is counted as a waiting get.
func (h *Holder) slotsWithoutGet(monotonicNow time.Duration) int64 {
	free := h.freeSlots(monotonicNow)
	if free > 0 && h.workerStats.waiting {
		free--
	}
	return free
}

// SlotsWithoutGets returns the number of idle workers of q that Counts.Waiters lacks, because they have no get of their
// own. If q is nil, it returns the sum over all queues.
func (ix *Index) SlotsWithoutGets(q *Queue, monotonicNow time.Duration) (sum int64) {
	if q != nil && (q.consumers == nil || !q.consumers.hadSharedSlots) {
		return 0
	}

	for _, proc := range ix.processes {
		for _, holder := range proc.slotHolders {
			if q == nil {
				sum += holder.slotsWithoutGet(monotonicNow) * int64(len(holder.slots.queues))
			} else if slices.Contains(holder.slots.queues, q) {
				sum += holder.slotsWithoutGet(monotonicNow)
			}
		}
	}
	return sum
}

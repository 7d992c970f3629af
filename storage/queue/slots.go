package queue

import (
	"slices"
	"time"
)

// The statistics count each waiting get as an idle worker, and each connection with a message as a busy one. A process
// whose slots share a few connections would thus look like one or two workers. If it declares its slots, each of its
// messages counts as a busy worker, and its waiting get stands for all the free slots.

// freeSlotsLast is how long free slots still count after their get has ended. It bridges the round trip to the next
// get, and is short so that a frozen worker does not look idle.
const freeSlotsLast = time.Second

// sharedSlots describes a process whose slots share connections.
type sharedSlots struct {
	count int // 0: the process has not declared its slots

	// The latest waiting get.
	waiter   *Holder // nil if there was none, or its session has ended
	queues   []*Queue
	waitedAt time.Duration // monotonic time at which it ended
}

// SetSlots records that holder's process runs up to count jobs at once, on shared connections. It has no effect, and
// returns false, if the session has joined no process or has a reservation.
func (h *Holder) SetSlots(count int) bool {
	if h.sharedProcess == nil || h.heldCount > 0 {
		return false
	}

	h.sharesSlots = true
	h.sharedProcess.slots.count = count
	return true
}

// noteWait records that waiter, a get of a session that shares slots, begins to wait.
func (s *sharedSlots) noteWait(waiter *Waiter) {
	s.waiter = waiter.Holder
	clear(s.queues)
	s.queues = s.queues[:0]

	for i := range waiter.entries {
		if q := waiter.entries[i].queue; q != nil {
			q.consumers.hadSharedSlots = true
			s.queues = append(s.queues, q)
		}
	}
}

// forget is called when the session of holder ends.
func (s *sharedSlots) forget(holder *Holder) {
	if s.waiter == holder {
		*s = sharedSlots{count: s.count}
	}
}

// freeSlots returns the number of slots that h's gets currently stand for.
func (h *Holder) freeSlots(monotonicNow time.Duration) int64 {
	proc := h.process()
	if proc.slots.waiter != h {
		return 0
	}

	free := int64(proc.slots.count - proc.held)
	switch {
	case h.workerStats.waiting:
		return max(free, 1)
	case monotonicNow-proc.slots.waitedAt < freeSlotsLast:
		return max(free, 0)
	}
	return 0
}

// SlotsWithoutGets returns the number of idle workers of q that Counts.Waiters lacks, because they have no get of their
// own. If q is nil, it returns the sum over all queues.
func (ix *Index) SlotsWithoutGets(q *Queue, monotonicNow time.Duration) (sum int64) {
	if q != nil && (q.consumers == nil || !q.consumers.hadSharedSlots) {
		return 0
	}

	for _, proc := range ix.processes {
		waiter := proc.slots.waiter
		if waiter == nil {
			continue
		}

		free := waiter.freeSlots(monotonicNow)
		if waiter.workerStats.waiting {
			free--
		}

		if q == nil {
			sum += free * int64(len(proc.slots.queues))
		} else if slices.Contains(proc.slots.queues, q) {
			sum += free
		}
	}
	return sum
}

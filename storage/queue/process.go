package queue

import "unsafe"

// process is a set of holders that crash together. The rules in suspect.go apply per process. Each holder has its own,
// unless it joins that of a worker with several connections.
type process struct {
	id      uint64 // its key in Index.processes
	holders int    // open holders that have joined it

	held              int          // reservations that are worked on
	sharedBlameEnd    uint64       // deliveries before this receipt were held during a crash with several messages
	concurrentSuspect *Reservation // the latest suspect that it runs beside other messages
	isolation         isolation
	withheld          list[*Waiter]  // the waiting gets from which a message was withheld
	busySlots         map[*Queue]int // of held, those of sessions that have declared slots
}

const processCost = int64(unsafe.Sizeof(process{})) + 40 // with its map entry

// processes has the shared processes that have a holder or a reservation. A worker that reconnects thus finds its
// running jobs.
type processes map[uint64]*process

// dropIfUnused forgets a worker process once it has neither open sessions nor reservations. proc may be nil.
func (all processes) dropIfUnused(proc *process) {
	if proc == nil {
		return
	}

	if proc.holders == 0 && proc.held == 0 {
		delete(all, proc.id)
	}
}

// process returns the worker process that h has joined, or else one that consists of h alone.
func (h *Holder) process() *process {
	if h.sharedProcess != nil {
		return h.sharedProcess
	}
	return &h.ownProcess
}

// JoinProcess records that holder's session belongs to the worker process id, whose sessions run jobs concurrently and
// crash together. It reports whether the session now belongs to a process. A session stays with its first process.
// One that is closed, or has a reservation or a postponed get, does not join, but still becomes concurrent.
func (ix *Index) JoinProcess(holder *Holder, id uint64) (joined bool) {
	holder.concurrent = true
	if holder.sharedProcess != nil {
		return true
	}

	hasPostponedGet := holder.ownProcess.withheld.first != nil
	isBusy := holder.heldCount > 0 || hasPostponedGet
	if isBusy || holder.closed {
		return false
	}

	if ix.processes == nil {
		ix.processes = processes{}
	}
	if ix.processes[id] == nil {
		ix.processes[id] = &process{id: id}
	}

	holder.sharedProcess = ix.processes[id]
	holder.sharedProcess.holders++
	return true
}

package queue

import (
	"time"
	"unsafe"
)

// process is a set of holders that crash together. The rules in suspect.go apply per process. Each holder has its own,
// unless it joins that of a worker with several connections.
type process struct {
	held              int          // reservations that are worked on
	sharedBlameEnd    uint64       // deliveries before this receipt were held during a crash with several messages
	concurrentSuspect *Reservation // the latest suspect that it runs beside other messages
	isolation         isolation
	withheld          list[*Waiter] // the waiting gets from which a message was withheld

	lastCommandAt time.Duration // on the clock of Index.leaseNow: its last get, reply or extension
	shortestLease time.Duration // that it was given since it last held nothing; 0: none
}

// sharedProcess is a process that several holders can join.
type sharedProcess struct {
	process

	id            uint64         // its key in Index.processes or Index.resumedProcesses
	holders       int            // open holders that have joined it
	closedHolders list[*Holder]  // those that still have leases
	busySlots     map[*Queue]int // of held, those of sessions that have declared slots
}

const processCost = int64(unsafe.Sizeof(sharedProcess{})) + 40 // with its map entry

// processes has the shared processes that have a holder or a reservation. A worker that reconnects thus finds its
// running jobs.
type processes map[uint64]*sharedProcess

// ensure returns the process with this ID, and adds it if necessary.
func (all *processes) ensure(id uint64) *sharedProcess {
	if *all == nil {
		*all = processes{}
	}
	if (*all)[id] == nil {
		(*all)[id] = &sharedProcess{id: id}
	}
	return (*all)[id]
}

// dropProcessIfUnused forgets a worker process once it has neither open sessions nor reservations. proc may be nil.
func (ix *Index) dropProcessIfUnused(proc *sharedProcess) {
	if proc == nil || proc.holders > 0 || proc.held > 0 {
		return
	}

	if ix.resumedProcesses[proc.id] == proc {
		delete(ix.resumedProcesses, proc.id)
	} else {
		delete(ix.processes, proc.id)
	}
}

// addClosedHolder makes a closed holder part of p. The caller accounts for its reservations in p.held.
func (p *sharedProcess) addClosedHolder(holder *Holder) {
	holder.sharedProcess = p
	p.closedHolders.push(&holder.inProcess, holder)
}

// noteLease records that one of p's reservations was given a lease of this length, or none if it is 0.
func (p *process) noteLease(lease time.Duration) {
	isShortest := p.shortestLease == 0 || lease < p.shortestLease
	if lease > 0 && isShortest {
		p.shortestLease = lease
	}
}

// wasActiveAt reports whether p sent a command in the last third of a lease that expired at deadline. A worker that
// extends its leases in time has more than that left when it freezes. A get that merely waits is no sign of life.
func (p *process) wasActiveAt(deadline time.Duration) bool {
	return deadline-p.lastCommandAt <= p.shortestLease/3
}

// process returns the worker process that h has joined, or else one that consists of h alone.
func (h *Holder) process() *process {
	if h.sharedProcess != nil {
		return &h.sharedProcess.process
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

	holder.sharedProcess = ix.processes.ensure(id)
	holder.sharedProcess.holders++
	return true
}

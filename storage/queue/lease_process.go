package queue

import (
	"cmp"
	"hash/maphash"
	"math/rand/v2"
	"strings"
)

// The log has no process tokens, so a new master recognizes a worker by its Client. The resumed leases of one worker
// form a process without a session, which the worker's first get merges into its own. If it then crashes, its old and
// new jobs share the blame, as they would have without the restart.
//
// Workers that share a name, or unnamed ones on one host, are mistaken for one. Their resumed jobs then share the blame
// too widely, which can cost one more crash but no attempt.

var workerSeed = maphash.MakeSeed()

// workerID identifies c's worker across its connections: by its user and name, or else by its user and host. ok is
// false if neither name nor address is known. c may be nil.
func (c *Client) workerID() (id uint64, ok bool) {
	if c == nil || (c.Name == "" && c.Address == "") {
		return 0, false
	}

	host := c.Address
	if colon := strings.LastIndexByte(host, ':'); colon >= 0 {
		host = host[:colon]
	}
	return maphash.Comparable(workerSeed, [...]string{c.User, cmp.Or(c.Name, host)}), true
}

// reclaimLeases moves the leases that holder's worker had under the previous master, if any, into holder's process.
func (ix *Index) reclaimLeases(holder *Holder) {
	id, ok := holder.Client.workerID()
	resumed := ix.resumedProcesses[id]
	if !ok || resumed == nil {
		return
	}

	// A worker without a token needs a process that can outlive its session.
	if joined := ix.JoinProcess(holder, rand.Uint64()); !joined {
		return
	}

	proc := holder.sharedProcess
	for resumed.closedHolders.first != nil {
		closed := resumed.closedHolders.first.value
		resumed.closedHolders.remove(&closed.inProcess)
		proc.addClosedHolder(closed)
	}

	proc.held += resumed.held
	proc.noteLease(resumed.shortestLease)
	proc.sharedBlameEnd = max(proc.sharedBlameEnd, resumed.sharedBlameEnd)
	proc.concurrentSuspect = cmp.Or(proc.concurrentSuspect, resumed.concurrentSuspect)
	proc.isolation.suspect = cmp.Or(proc.isolation.suspect, resumed.isolation.suspect)
	delete(ix.resumedProcesses, id)
}

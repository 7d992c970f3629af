package queue

import (
	"net"
	"time"
	"unsafe"

	"qserver/storage/plainack"
)

const (
	// missAfter is how long a withheld get may wait if it must miss. Missing at once would make its worker spin.
	missAfter = 20 * time.Millisecond

	// inheritedFor is how long after a restart or failover a new client may still be running jobs from before.
	inheritedFor = 10 * time.Minute

	// Beyond 1/idleLinesShare of the memory for reservations, a session that opens a line gives up its idle ones.
	idleLinesShare = 16
	linesExamined  = 32

	mapEntryCost    = 64
	plainLineCost   = int64(unsafe.Sizeof(plainLine{})) + 4*mapEntryCost // a session's first line also makes the map
	plainClientCost = int64(unsafe.Sizeof(plainClient{})+unsafe.Sizeof(plainack.Guard[*Reservation]{})) + 2*mapEntryCost
	heldBackCost    = int64(unsafe.Sizeof(heldBack{})) + 16 // with its place on the tab
)

// plainClients holds the guards of all clients that may ack plainly.
type plainClients struct {
	clients map[plainKey]*plainClient
	timers  sortedSet[*plainClient]
	bytes   int64 // of the clients and their lines
	lastSeq uint64

	decisions      []decision
	resumed        []*Queue           // their waiting gets may no longer be withheld
	finished       fifo[*Reservation] // for TakeFinished
	heldBack       int64              // the sum of consumers.heldBack
	hasNewDeadline bool               // since ReviewPlainAcks
}

func newPlainClients() plainClients {
	less := func(a, b *plainClient) bool {
		if a.wakeAt != b.wakeAt {
			return a.wakeAt < b.wakeAt
		}
		return a.seq < b.seq
	}

	return plainClients{clients: make(map[plainKey]*plainClient), timers: newSortedSet(less)}
}

// plainKey identifies the connections that may belong to one pool.
type plainKey struct {
	queue      *Queue
	host, user string
}

func plainKeyOf(holder *Holder, q *Queue) plainKey {
	host, _, _ := net.SplitHostPort(holder.Client.Address) // all clients of a Unix socket share the empty host
	return plainKey{queue: q, host: host, user: holder.Client.User}
}

// plainClient is the guard of one plainKey. It implements plainack.Queue.
type plainClient struct {
	plainKey
	ix    *Index
	guard *plainack.Guard[*Reservation]
	label *Client // of its newest connection

	seq     uint64        // orders equal timers
	wakeAt  time.Duration // on the lease clock, so that a stalled server takes no silence for a pause; 0: no timer
	pausing bool          // as of the last watchClient
	warning *UnsafeAck    // that it is slowed, or nil
}

func (c *plainClient) Now() time.Duration { return c.ix.leaseNow }
func (c *plainClient) HasWaiters() bool   { return c.queue.HasWaiters() }
func (c *plainClient) HasBacklog() bool   { return c.queue.Counts().Ready > 0 }

func (c *plainClient) Decide(job *Reservation, verdict plainack.Verdict) {
	c.ix.plain.decisions = append(c.ix.plain.decisions, decision{job, verdict})
}

func (c *plainClient) bytes() int64 { return plainClientCost + int64(len(c.host)+len(c.user)) }

// plainLine is one session's use of one queue.
type plainLine struct {
	plainack.Conn[*Reservation]
	client *plainClient
}

// openLine adds holder's line for q, and its client's guard if there is none.
func (ix *Index) openLine(holder *Holder, q *Queue) *plainLine {
	all := &ix.plain
	if limit := ix.reservationLimit.total * UnitBytes; limit > 0 && all.bytes > limit/idleLinesShare {
		ix.closeIdleLines(holder)
	}

	key := plainKeyOf(holder, q)
	client := all.clients[key]
	if client == nil {
		all.lastSeq++
		client = &plainClient{plainKey: key, ix: ix, seq: all.lastSeq}
		inherited := ix.leaderSince != 0 && ix.now-ix.leaderSince < inheritedFor.Milliseconds()
		client.guard = plainack.NewGuard[*Reservation](client, inherited)
		all.clients[key] = client
		all.bytes += client.bytes()
	}
	client.label = holder.Client

	line := &plainLine{client: client}
	client.guard.Open(&line.Conn, holder.polled)
	if holder.lines == nil {
		holder.lines = make(map[*Queue]*plainLine)
	}
	holder.lines[q] = line
	all.bytes += plainLineCost
	return line
}

// closeIdleLines closes some of holder's lines that have no reserved job. To a guard, that looks like a reconnect.
func (ix *Index) closeIdleLines(holder *Holder) {
	examined := 0
	for q, line := range holder.lines {
		if line.Idle() {
			ix.closeLine(line, true /* byClient */)
			delete(holder.lines, q)
		}

		examined++
		if examined == linesExamined {
			return
		}
	}
}

// closeLines tells the guards that holder's session ends, and carries out their verdicts.
func (ix *Index) closeLines(holder *Holder, byClient bool) {
	for _, line := range holder.lines {
		ix.closeLine(line, byClient)
	}

	holder.lines = nil
	ix.carryOutDecisions()
}

func (ix *Index) closeLine(line *plainLine, byClient bool) {
	all := &ix.plain
	client := line.client
	line.Close(byClient)
	all.bytes -= plainLineCost
	ix.watchClient(client)

	if !client.guard.InUse() {
		all.timers.Delete(client)
		delete(all.clients, client.plainKey)
		all.bytes -= client.bytes()
	}
}

// settleClient is watchClient, and also carries out the verdicts.
func (ix *Index) settleClient(client *plainClient) {
	ix.watchClient(client)
	ix.carryOutDecisions()
}

// watchClient must follow each call of a guard. It arranges for what the guard's new state needs.
func (ix *Index) watchClient(client *plainClient) {
	ix.followGuard(client)
	if client.pausing && client.HasWaiters() {
		ix.plain.wakeAt(client, ix.leaseNow+missAfter)
	}
}

// followGuard sets the timer for the guard's deadline, resumes the gets that it has stopped withholding, and reports a
// client that it slows.
func (ix *Index) followGuard(client *plainClient) {
	if deadline, ok := client.guard.Deadline(); ok {
		ix.plain.wakeAt(client, deadline)
	}

	wasPausing := client.pausing
	client.pausing = client.guard.Pausing()
	if wasPausing && !client.pausing {
		ix.plain.resumed = append(ix.plain.resumed, client.queue)
	}

	ix.reportIfSlowed(client)
}

// wakeAt makes ReviewPlainAcks visit client no later than at.
func (all *plainClients) wakeAt(client *plainClient, at time.Duration) {
	at = max(at, time.Nanosecond) // 0 means no timer
	if client.wakeAt != 0 && client.wakeAt <= at {
		return
	}

	all.timers.Delete(client)
	client.wakeAt = at
	all.timers.Set(client)
	all.hasNewDeadline = true
}

// watchWaiter is called when a get begins to wait on q, which starts the pause of its client if that has a tab.
func (ix *Index) watchWaiter(holder *Holder, q *Queue) {
	if line := holder.lines[q]; line != nil {
		ix.watchClient(line.client)
	}
}

// ReviewPlainAcks closes the tabs whose time has come, and carries out all verdicts. Call it before releasing the lock.
// It reports whether NextLease may be earlier than at the last call.
func (ix *Index) ReviewPlainAcks() (hasNewDeadline bool) {
	all := &ix.plain
	for all.timers.Len() > 0 {
		client, _ := all.timers.Min()
		if client.wakeAt > ix.leaseNow {
			break
		}

		all.timers.PopMin()
		client.wakeAt = 0
		client.guard.Review()
		ix.endWithheldWaits(client)
		ix.followGuard(client)
	}

	for len(all.decisions) > 0 || len(all.resumed) > 0 { // each may cause the other
		ix.carryOutDecisions()
		for i := 0; i < len(all.resumed); i++ {
			ix.serveWaiters(all.resumed[i])
		}
		all.resumed = emptied(all.resumed)
	}

	hasNewDeadline = all.hasNewDeadline
	all.hasNewDeadline = false
	return hasNewDeadline
}

// endWithheldWaits lets the waiting gets of client miss, if they must.
func (ix *Index) endWithheldWaits(client *plainClient) {
	if !client.HasWaiters() || !client.guard.Pausing() {
		return
	}

	var withheld []*Waiter
	for node := client.queue.consumers.waiters.first; node != nil; node = node.next {
		entry := node.value
		line := entry.waiter.Holder.lines[client.queue]
		if line == nil || line.client != client || !line.MustMiss() {
			continue
		}
		if isCounted := ix.countingLine(entry.waiter.Holder, client.queue, &entry.opts) != nil; isCounted {
			withheld = append(withheld, entry.waiter)
		}
	}

	for _, waiter := range withheld {
		ix.noteMiss(waiter.Holder.lines[client.queue])
		ix.finishWait(waiter)
	}
}

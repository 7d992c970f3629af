package memcache

import (
	"cmp"
	"slices"
	"sync"
	"time"
)

// A peer that sends or reads a body may fall behind these rates by bodyGrace. After that, it is disconnected if another
// body needs its memory.
const (
	bodyRate  = 8 << 20 // bytes per second, for incoming bodies
	replyRate = 1 << 20 // bytes per second, for replies; lower, so that a slow worker still gets its message
	bodyGrace = time.Second
	bodyCheck = 100 * time.Millisecond // interval of the check for slow peers while a body waits for memory
)

// bodyMemory is a memory budget. A server has one for incoming bodies and one for large bodies in replies. Its methods
// are safe for concurrent use, except that those named ...Locked require mu.
//
// A body is charged as it grows, and waits when the budget is exhausted. Larger bodies may fill less of the budget, and
// the smallest waiter is served first, so a few large bodies cannot block the rest. For example, with a limit of 64
// MiB, a body over 1 MiB waits once 32 MiB are in use, and one over 64 KiB once 48 MiB are.
//
// Incomplete bodies that all wait for more memory would deadlock. Therefore one at a time, the one that has waited
// longest, may exceed the limit. While any body waits, slow peers are disconnected, the furthest behind first.
type bodyMemory struct {
	started time.Time
	rate    int64 // minimum transfer rate, in bytes per second

	mu             sync.Mutex // guards the fields below
	limit          int64
	used           int64
	held           map[bodyPeer]int64
	overdraftPeer  bodyPeer      // the one peer that may exceed the limit, or nil
	overdraftBytes int64         // bytes granted to overdraftPeer since it was chosen; not included in used
	waiting        []*bodyWaiter // sorted by totalBytes, smallest first
	watching       bool          // watch is running or scheduled
	closed         bool
}

// bodyWaiter is a blocked request for more memory.
type bodyWaiter struct {
	peer       bodyPeer
	extraBytes int64
	totalBytes int64 // the body's total size, including extraBytes
	since      time.Time
	ready      chan struct{} // closed when the memory is granted or the server closes
}

// take charges size more bytes of the memory budget to peer, and blocks until they are available. It returns false if
// the server is closing. The caller must not hold dispatcher.mu, which peer.prepareToBlock may take.
func (m *bodyMemory) take(peer bodyPeer, size int64) bool {
	waiter, open := m.grantOrQueue(peer, size)
	if waiter == nil {
		return open
	}

	peer.prepareToBlock()
	<-waiter.ready

	m.mu.Lock()
	defer m.mu.Unlock()
	return !m.closed
}

// grantOrQueue charges size bytes to peer if it may have them now, and otherwise returns its queued request. open is
// false if the server is closing.
func (m *bodyMemory) grantOrQueue(peer bodyPeer, size int64) (waiter *bodyWaiter, open bool) {
	m.mu.Lock()
	defer m.mu.Unlock()

	// One peer at a time may overdraw the budget, or incomplete bodies could wait for each other forever. After close,
	// nobody may wait.
	mayExceedBudget := m.closed || peer == m.overdraftPeer
	totalBytes := m.held[peer] + size
	fits := m.shortfallLocked(size, totalBytes) <= 0
	if fits || mayExceedBudget {
		m.grantLocked(peer, size)
		return nil, !m.closed
	}

	waiter = m.addWaiterLocked(peer, size)
	m.serveWaitersLocked()
	if len(m.waiting) > 0 && !m.watching {
		m.watching = true
		go m.watch() // disconnects slow peers to free their memory
	}
	return waiter, true
}

// addWaiterLocked queues peer's request for extraBytes more memory. The queue is sorted by the bodies' total sizes.
func (m *bodyMemory) addWaiterLocked(peer bodyPeer, extraBytes int64) *bodyWaiter {
	waiter := &bodyWaiter{
		peer:       peer,
		extraBytes: extraBytes,
		totalBytes: m.held[peer] + extraBytes,
		since:      time.Now(),
		ready:      make(chan struct{}),
	}
	peer.transferDeadline().Store(noDeadline) // waiting for memory does not make the peer slow

	// Searching for size+1 puts waiter after the earlier ones of the same size.
	compareSize := func(other *bodyWaiter, size int64) int { return cmp.Compare(other.totalBytes, size) }
	index, _ := slices.BinarySearchFunc(m.waiting, waiter.totalBytes+1, compareSize)
	m.waiting = slices.Insert(m.waiting, index, waiter)
	return waiter
}

// shortfallLocked returns how many bytes must be released before a body may grow by extraBytes to totalBytes. Zero or
// less means that it fits now. Large bodies must leave half of the budget free, and medium ones a quarter.
func (m *bodyMemory) shortfallLocked(extraBytes, totalBytes int64) int64 {
	// With a budget of 64 MiB, a body is large above 1 MiB, and medium above 64 KiB.
	largeAbove := m.limit / 64
	mediumAbove := m.limit / 1024

	limit := m.limit
	switch {
	case totalBytes > largeAbove:
		limit -= m.limit / 2
	case totalBytes > mediumAbove:
		limit -= m.limit / 4
	}

	return m.used + extraBytes - limit
}

// grantLocked charges size bytes to peer without checking the limit, and restarts peer's grace period.
func (m *bodyMemory) grantLocked(peer bodyPeer, size int64) {
	if m.held == nil {
		m.held = make(map[bodyPeer]int64)
	}

	m.held[peer] += size
	if peer == m.overdraftPeer {
		m.overdraftBytes += size
	} else {
		m.used += size
	}

	graceEnd := time.Since(m.started) + bodyGrace
	peer.transferDeadline().Store(int64(graceEnd))
}

// serveWaitersLocked grants memory to waiters, smallest body first. If even that does not fit, the oldest waiter may
// overdraw the budget, which prevents a deadlock. Only one peer at a time may do so.
func (m *bodyMemory) serveWaitersLocked() {
	for len(m.waiting) > 0 {
		next := 0
		smallest := m.waiting[0]
		if m.shortfallLocked(smallest.extraBytes, smallest.totalBytes) > 0 {
			if m.overdraftPeer != nil {
				return
			}
			next = m.oldestWaiterLocked()
			m.overdraftPeer = m.waiting[next].peer
		}

		waiter := m.waiting[next]
		m.grantLocked(waiter.peer, waiter.extraBytes)
		m.waiting = slices.Delete(m.waiting, next, next+1)
		close(waiter.ready)
	}
}

// oldestWaiterLocked returns the index in m.waiting of the request that has waited longest.
func (m *bodyMemory) oldestWaiterLocked() (oldest int) {
	for i, waiter := range m.waiting {
		if waiter.since.Before(m.waiting[oldest].since) {
			oldest = i
		}
	}
	return oldest
}

// release frees all memory charged to peer, and wakes the waiters that now fit.
func (m *bodyMemory) release(peer bodyPeer) {
	m.mu.Lock()
	defer m.mu.Unlock()

	withinBudget := m.held[peer]
	if m.overdraftPeer == peer {
		withinBudget -= m.overdraftBytes // bytes granted beyond the budget were never added to m.used
		m.overdraftPeer = nil
		m.overdraftBytes = 0
	}
	m.used -= withinBudget
	delete(m.held, peer)

	m.serveWaitersLocked()
}

// extendTransferDeadline extends peer's deadline by the time that count transferred bytes take at m.rate, to at most bodyGrace from
// now. It needs no lock.
func (m *bodyMemory) extendTransferDeadline(peer bodyPeer, count int) {
	gained := int64(count) * int64(time.Second) / m.rate
	latest := int64(time.Since(m.started) + bodyGrace)

	// Apply the limit before adding, because a deadline of noDeadline would overflow.
	deadline := peer.transferDeadline()
	base := min(deadline.Load(), latest-gained)
	deadline.Store(base + gained)
}

// watch disconnects slow peers, and reschedules itself for as long as a body waits for memory.
func (m *bodyMemory) watch() {
	m.mu.Lock()
	slow := m.slowPeersLocked()
	stillWaiting := len(m.waiting) > 0
	m.watching = stillWaiting
	m.mu.Unlock()

	for _, peer := range slow {
		peer.abortSlowTransfer()
	}

	if stillWaiting {
		time.AfterFunc(bodyCheck, m.watch)
	}
}

// slowPeersLocked chooses which clients to disconnect so that the first one that waits for memory can proceed.
// It returns only as many overdue peers as are needed.
func (m *bodyMemory) slowPeersLocked() []bodyPeer {
	if len(m.waiting) == 0 {
		return nil
	}

	slow := m.overduePeersLocked()

	// The waiter can proceed once enough memory is free, or once it can take over the right to exceed the budget.
	first := m.waiting[0]
	missing := m.shortfallLocked(first.extraBytes, first.totalBytes)
	for i, peer := range slow {
		missing -= m.held[peer]
		if missing <= 0 || peer == m.overdraftPeer {
			return slow[:i+1]
		}
	}
	return slow
}

// overduePeersLocked returns the peers that hold memory and have missed their transfer deadline, the most overdue first.
func (m *bodyMemory) overduePeersLocked() (slow []bodyPeer) {
	now := int64(time.Since(m.started))
	for peer := range m.held {
		if peer.transferDeadline().Load() < now {
			slow = append(slow, peer)
		}
	}

	slices.SortFunc(slow, func(a, b bodyPeer) int {
		return cmp.Compare(a.transferDeadline().Load(), b.transferDeadline().Load())
	})
	return slow
}

// bytesOverHalf returns the bytes in use minus half of the limit. The result may be negative.
func (m *bodyMemory) bytesOverHalf() int64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.used + m.overdraftBytes - m.limit/2
}

// close wakes all waiters. From then on, take returns false.
func (m *bodyMemory) close() {
	m.mu.Lock()
	defer m.mu.Unlock()

	m.closed = true
	for _, waiter := range m.waiting {
		close(waiter.ready)
	}
	m.waiting = nil
}

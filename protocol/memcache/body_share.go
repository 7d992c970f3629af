package memcache

import (
	"math"
	"sync"
	"sync/atomic"
)

// noDeadline is the transfer deadline of a peer that cannot count as slow at present.
const noDeadline = math.MaxInt64

// bodyPeer is a client whose body is charged to a bodyMemory.
type bodyPeer interface {
	transferDeadline() *atomic.Int64 // the deadline after which the peer counts as slow, in ns since bodyMemory.started
	prepareToBlock()                 // called before blocking for memory
	abortSlowTransfer()              // aborts the transfer of a slow peer; bodyMemory.watch calls it with no lock held
}

func (c *conn) transferDeadline() *atomic.Int64 { return &c.bodyDeadline }

// abortSlowTransfer disconnects a client that transfers a body too slowly while others wait for its memory.
func (c *conn) abortSlowTransfer() {
	c.srv.recordSlowDisconnect(c.peer)
	c.forceClose()
}

// recordSlowDisconnect counts and logs that a slow client is being disconnected.
func (s *Server) recordSlowDisconnect(peer string) {
	s.stalledClosed.Add(1)
	s.log().Warn("slow connection closed to make room", "peer", peer)
}

// BodyShare charges a body that arrives on another port to Server.BodyMemory, so that one budget covers all ports.
type BodyShare struct {
	srv      *Server
	peer     string
	deadline atomic.Int64

	mu    sync.Mutex // guards abort, and is held while it runs
	abort func()     // nil once the body is complete
}

// ShareBodyMemory starts to account for one body. abort must interrupt the read of the body without blocking. It is
// called if others wait for memory and Take has not been called for a second, but never after Complete or Release.
// abort runs on another goroutine under the BodyShare's lock, so it must not call Complete or Release.
func (s *Server) ShareBodyMemory(peer string, abort func()) *BodyShare {
	s.initOnce()
	return &BodyShare{srv: s, peer: peer, abort: abort}
}

// Take waits until size more bytes are available. It returns false if the server is closing.
func (b *BodyShare) Take(size int64) bool {
	return b.srv.bodyBudget.take(b, size)
}

// Complete records that the whole body has arrived, so that it can no longer be aborted. Its memory stays charged.
func (b *BodyShare) Complete() {
	b.deadline.Store(noDeadline)

	b.mu.Lock()
	defer b.mu.Unlock()
	b.abort = nil
}

// Release returns all of the body's memory to the budget.
func (b *BodyShare) Release() {
	b.Complete()
	b.srv.bodyBudget.release(b)
}

func (b *BodyShare) transferDeadline() *atomic.Int64 { return &b.deadline }

func (b *BodyShare) prepareToBlock() {} // its caller has a goroutine of its own

// abortSlowTransfer interrupts the upload that b accounts for. It is called when the body arrives too slowly while
// others wait for its memory.
func (b *BodyShare) abortSlowTransfer() {
	b.mu.Lock()
	defer b.mu.Unlock()

	if stillUploading := b.abort != nil; stillUploading {
		b.srv.recordSlowDisconnect(b.peer)
		b.abort()
	}
}

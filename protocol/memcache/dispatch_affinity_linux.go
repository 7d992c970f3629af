//go:build !portable

package memcache

import (
	"golang.org/x/sys/unix"

	"qserver/internal/spareproc"
)

// affinity holds the state from which bestDispatcher chooses a connection's dispatcher. Only the connection's owner
// uses it.
type affinity struct {
	home              *dispatcher // the dispatcher assigned when it connected
	syncStreak        uint8       // requests in a row that needed an fsync, up to producerStreak
	requestAwaitsDisk bool        // the current request needs an fsync
	runsSharedSync    bool        // it runs the producers' next fsync
}

// producerStreak is the number of consecutive requests with an fsync that make a connection a producer. It keeps
// workers that also enqueue from moving back and forth.
const producerStreak = 8

// updateSyncStreak extends the streak if the finished request needed an fsync, and resets it otherwise.
func (s *affinity) updateSyncStreak() {
	if s.requestAwaitsDisk {
		s.syncStreak = min(s.syncStreak+1, producerStreak)
	} else {
		s.syncStreak = 0
	}

	s.requestAwaitsDisk = false
}

var oneThreadSuffices = spareproc.OneThreadSuffices // tests replace it

// bestDispatcher chooses the event loop that should watch c while it is idle. By default that is its home, the one
// assigned when it connected.
func (c *conn) bestDispatcher() *dispatcher {
	srv := c.srv
	mode := srv.producerLoop.arrangement.Load()

	// In a cluster, sharing a loop gains nothing. A job reaches its worker only after the cluster has committed it,
	// which happens on another thread anyway.
	if srv.Cluster != nil {
		return c.loopAffinity.home
	}

	// Producers that run on the same loop can share one fsync.
	isProducer := c.loopAffinity.syncStreak == producerStreak // all its recent requests needed an fsync
	onlyProduces := isProducer && c.pendingGet == nil
	if onlyProduces && mode == producersGathered {
		return srv.producerLoop.dispatcher
	}

	// If all connections share the first loop, a job reaches its worker without waking another thread.
	lightLoad := mode == ordinaryLoad && oneThreadSuffices()
	if lightLoad && !srv.dispatchers[0].saturated.Load() {
		return srv.dispatchers[0]
	}

	return c.loopAffinity.home
}

// tryPark transfers ownership of the idle connection to its best dispatcher. If it returns false, the caller
// still owns c.
func (c *conn) tryPark() bool {
	if best := c.bestDispatcher(); best != c.dispatcher {
		c.moveTo(best)
	}
	return c.dispatcher.tryPark(c)
}

// moveTo removes c from its dispatcher's epoll set, and assigns it to target, which adds the socket to its own set when
// c is next parked. No input is missed, because epoll then reports what has already arrived.
func (c *conn) moveTo(target *dispatcher) {
	c.handoffMu.Lock()
	defer c.handoffMu.Unlock()

	c.sock.Control(func(fd uintptr) {
		unix.EpollCtl(c.dispatcher.epfd, unix.EPOLL_CTL_DEL, int(fd), nil)
	})
	c.dispatcher.forget(c)

	c.dispatcher = target
	if target.isProducerLoop() {
		c.leavePoller() // in the Go runtime's poller, each packet would wake a thread
	}
}

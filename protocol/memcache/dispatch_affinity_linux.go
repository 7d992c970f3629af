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
	syncStreak        uint8       // requests in a row that needed an fsync, up to fullStreak
	noWaitStreak      uint8       // requests in a row that waited for neither an fsync nor a message, up to fullStreak
	requestAwaitsDisk bool        // the current request needs an fsync
	runsSharedSync    bool        // it runs the producers' next fsync
}

// fullStreak is the number of consecutive requests of one kind that classify a connection. It keeps a connection with
// mixed requests, such as a worker that also enqueues, from moving back and forth.
const fullStreak = 8

// updateStreaks records what the finished request has waited for, or will.
func (s *affinity) updateStreaks(awaitsMessage bool) {
	s.syncStreak = nextStreak(s.syncStreak, s.requestAwaitsDisk)
	s.noWaitStreak = nextStreak(s.noWaitStreak, !s.requestAwaitsDisk && !awaitsMessage)
	s.requestAwaitsDisk = false
}

func nextStreak(streak uint8, continues bool) uint8 {
	if !continues {
		return 0
	}
	return min(streak+1, fullStreak)
}

var oneThreadSuffices = spareproc.OneThreadSuffices // tests replace it

// bestDispatcher chooses the event loop that should watch c while it is idle. By default that is its home, the one
// assigned when it connected.
func (c *conn) bestDispatcher() *dispatcher {
	srv := c.srv
	mode := srv.crowdLoop.arrangement.Load()

	// In a cluster, sharing a loop gains nothing. A job reaches its worker only after the cluster has committed it,
	// which happens on another thread anyway.
	if srv.Cluster != nil {
		return c.loopAffinity.home
	}

	// Producers that run on the same loop can share one fsync.
	isProducer := c.loopAffinity.syncStreak == fullStreak // all its recent requests needed an fsync
	onlyProduces := isProducer && c.pendingGet == nil
	if onlyProduces && mode == producersInCrowd {
		return srv.crowdLoop.dispatcher
	}

	// If all connections share one loop, a job reaches its worker without waking another thread.
	if lightLoad := mode == ordinaryLoad && oneThreadSuffices(); lightLoad {
		if c.suitsCrowdLoop() {
			return srv.crowdLoop.dispatcher
		}
		if !srv.dispatchers[0].saturated.Load() {
			return srv.dispatchers[0]
		}
	}

	return c.loopAffinity.home
}

// suitsCrowdLoop reports whether c should use the crowd loop under a light load.
func (c *conn) suitsCrowdLoop() bool {
	loop := c.srv.crowdLoop.dispatcher
	if loop == nil || loop.saturated.Load() {
		return false
	}

	// Without fsyncs, producers never wait, and their workers belong on the same loop as they.
	if !c.srv.Store.SyncsEnqueues() {
		return false
	}

	// The loop's fsyncs would lower the rate of a client that never waits, such as a worker with a backlog.
	if c.loopAffinity.noWaitStreak == fullStreak && c.pendingGet == nil {
		return false
	}

	// The loop keeps its processor while it waits. Commits that it cannot run itself would block a second one, which may
	// be the last.
	return c.srv.Store.SyncsWithin(maxInlineSyncTime)
}

// tryPark transfers ownership of the idle connection to its best dispatcher. If it returns false, the caller
// still owns c.
func (c *conn) tryPark() bool {
	best := c.bestDispatcher()
	backInPoller := best.isCrowdLoop() && canLeavePoller(c.nc) // a blocking call has put it there
	if best != c.dispatcher || backInPoller {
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
	if target.isCrowdLoop() {
		c.leavePoller() // in the Go runtime's poller, each packet would wake a thread
	}
}

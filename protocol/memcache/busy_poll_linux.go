//go:build !portable

package memcache

import (
	"errors"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// A single client that sends one command at a time pays for two thread wake-ups per command: its own and the server's.
// The server avoids its wake-up by briefly busy polling for the next command, yielding the CPU between reads. This
// connection polls in its own goroutine, until another connection is served or the client slows down.
const (
	busyPollTime          = 80 * time.Microsecond // how long to poll for the next command
	busyPollAfterRounds   = 8                     // polling starts after this many rounds that serve only one connection
	maxFailedPolls        = 4                     // polling is suspended after this many consecutive timeouts
	busyPollBackoffRounds = 64                    // additional rounds before suspended polling starts again

	// If other programs compete for the core, a yield costs one of their time slices. After two yields in close
	// succession that exceed slowYieldTime, polling pauses for busyPollPauseFactor times the yield's duration. A single
	// slow yield also happens on an idle machine.
	slowYieldTime         = time.Millisecond
	slowYieldWindowFactor = 10 // "close" is within this multiple of the yield's duration
	busyPollPauseFactor   = 100
	maxYieldTime          = 100 * time.Millisecond // caps the duration: a longer yield means that the process was suspended
)

// busyPoller tracks whether only one connection is busy. All dispatchers of a server share it.
type busyPoller struct {
	lastReady     atomic.Pointer[conn] // the first ready connection of the latest round
	pollingConn   atomic.Pointer[conn] // the connection that may busy poll, or nil
	paused        atomic.Bool          // polling is paused because other programs need the cores
	lastSlowYield atomic.Int64         // when the last slow yield ended, in ns since the server's start
}

// countSingleConnRounds counts consecutive rounds that serve the same single connection. A round with another
// connection stops the busy polling. The caller holds d.mu.
func (d *dispatcher) countSingleConnRounds() {
	if len(d.ready) == 0 { // as after a poll for more producers
		return
	}
	if len(d.ready) == 1 && d.ready[0] == d.busyPoller.lastReady.Load() {
		d.singleConnRounds++
		return
	}

	d.singleConnRounds = 0
	d.busyPoller.lastReady.Store(d.ready[0])
	d.busyPoller.pollingConn.Store(nil)
}

// busyPollInput spins for up to busyPollTime until c's next command arrives, which saves the cost of waking a sleeping
// thread. It does so only if c is the server's one busy connection, and reports whether it read any input. It runs on
// c's own goroutine, without a lock. c must have a dispatcher.
//
// While c is the polling connection, its socket's low-water mark (SO_RCVLOWAT) stays raised, so that small commands
// wake no thread in epoll. The mark must be reset before c waits in any other way.
func (c *conn) busyPollInput() bool {
	loop := c.dispatcher
	if loop.busyPoller.pollingConn.Load() != c {
		c.resetLowWater()
		return false
	}

	c.raiseLowWater()
	if c.spinUntilInput(loop.busyPoller) {
		c.failedPolls = 0
		return true
	}

	// Nothing arrived in time, so give up the role of the polling connection.
	c.resetLowWater()
	loop.busyPoller.pollingConn.CompareAndSwap(c, nil)
	loop.recordFailedPoll(c)
	return false
}

// raiseLowWater raises the socket's low-water mark, so that epoll ignores small commands. Each would otherwise wake a
// thread, on a core that the client may need.
func (c *conn) raiseLowWater() {
	const wakeAtBytes = 32 << 10
	if !c.lowWaterRaised {
		c.lowWaterRaised = true
		c.sock.setLowWater(wakeAtBytes)
	}
}

// spinUntilInput alternately yields the CPU and tries to read, and reports whether it read any input. It gives up after
// busyPollTime, after a read error, or when another connection becomes busy.
func (c *conn) spinUntilInput(poller *busyPoller) bool {
	begin := time.Now()
	var took time.Duration
	for took < busyPollTime && poller.pollingConn.Load() == c {
		syscall.RawSyscall(unix.SYS_SCHED_YIELD, 0, 0, 0)
		took = time.Since(begin)
		if took > slowYieldTime {
			now := time.Since(c.srv.started)
			poller.recordSlowYield(now, min(took, maxYieldTime))
		}

		err := c.in.fill(nonblocking)
		if errors.Is(err, errAgain) {
			continue // no input yet
		}
		return err == nil
	}
	return false
}

// recordFailedPoll records that busy polling found no command from c, and decides when to try again: after c's next
// command, or much later after maxFailedPolls failures in a row.
func (d *dispatcher) recordFailedPoll(c *conn) {
	d.mu.Lock()
	c.failedPolls++

	// Each round of the event loop that serves only c increments singleConnRounds, and polling starts when that reaches
	// busyPollAfterRounds. So setting the counter back delays the polling.
	if c.failedPolls < maxFailedPolls {
		d.singleConnRounds = min(d.singleConnRounds, busyPollAfterRounds-1) // at least one round to go
	} else {
		d.singleConnRounds = -busyPollBackoffRounds
	}
	d.mu.Unlock()
}

// recordSlowYield records that yielding the CPU took longer than slowYieldTime. Two such yields in close succession
// mean that other programs need the cores, so it then pauses all busy polling. now is the time since the server's
// start.
func (p *busyPoller) recordSlowYield(now, took time.Duration) {
	previous := time.Duration(p.lastSlowYield.Swap(int64(now)))
	isRecent := now-previous <= slowYieldWindowFactor*took
	if !isRecent {
		return
	}

	p.pollingConn.Store(nil)
	if p.paused.CompareAndSwap(false, true) {
		time.AfterFunc(busyPollPauseFactor*took, func() { p.paused.Store(false) })
	}
}

// resetLowWater undoes raiseLowWater, so that epoll reports any input again. Only the goroutine that owns c may call it.
func (c *conn) resetLowWater() {
	if c.lowWaterRaised {
		c.lowWaterRaised = false
		c.sock.setLowWater(1)
	}
}

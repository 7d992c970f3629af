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
// "lone" connection polls in its own goroutine, until another connection is served or the client slows down.
const (
	loneTime   = 80 * time.Microsecond // how long to poll for the next command
	loneRounds = 8                     // polling starts after this many rounds that serve only one connection
	loneTries  = 4                     // polling is suspended after this many consecutive timeouts
	loneAgain  = 64                    // additional rounds before suspended polling starts again

	// If other programs compete for the core, a yield costs one of their time slices. After two yields in close
	// succession that exceed loneSlow, polling pauses for lonePause times the yield's duration. A single slow yield
	// also happens on an idle machine.
	loneSlow  = time.Millisecond
	loneClose = 10 // "close" is within this multiple of the yield's duration
	lonePause = 100
	loneMost  = 100 * time.Millisecond // caps the duration: a longer yield means that the process was suspended
)

// lone tracks whether only one connection is busy. All dispatchers of a server share it.
type lone struct {
	last   atomic.Pointer[conn] // the first ready connection of the latest round
	served atomic.Pointer[conn] // the connection that may busy poll, or nil
	paused atomic.Bool          // polling is paused because other programs need the cores
	slow   atomic.Int64         // when the last slow yield ended, in ns since the server's start
}

// findLone counts consecutive rounds that serve the same single connection. A round with another connection stops the
// busy polling. The caller holds d.mu.
func (d *dispatcher) findLone() {
	if len(d.ready) == 1 && d.ready[0] == d.lone.last.Load() {
		d.rounds++
		return
	}
	d.rounds = 0
	if len(d.ready) > 0 {
		d.lone.last.Store(d.ready[0])
		d.lone.served.Store(nil)
	}
}

// awaitLone busy polls for up to loneTime if c is the only busy connection, and reports whether it read any input. It
// runs on c's own goroutine, without a lock. c must have a dispatcher.
func (c *conn) awaitLone() bool {
	d := c.dispatcher
	if d.lone.served.Load() != c {
		c.unmute()
		return false
	}

	if !c.muted {
		// Otherwise each command would also wake threads that wait for sockets, on a core that the client may need.
		c.muted = true
		c.sock.setLowWater(1 << 15)
	}

	if c.spinUntilInput(d.lone) {
		c.late = 0
		return true
	}

	c.unmute()
	d.lone.served.CompareAndSwap(c, nil)
	d.recordFailedPoll(c)
	return false
}

// spinUntilInput alternately yields the CPU and tries to read, and reports whether it read any input. It gives up after
// loneTime, after a read error, or when another connection becomes busy.
func (c *conn) spinUntilInput(poller *lone) bool {
	begin := time.Now()
	for took := time.Duration(0); took < loneTime && poller.served.Load() == c; {
		syscall.RawSyscall(unix.SYS_SCHED_YIELD, 0, 0, 0)
		took = time.Since(begin)
		if took > loneSlow {
			poller.slowYield(time.Since(c.srv.started), min(took, loneMost))
		}

		if err := c.in.fill(nonblocking); !errors.Is(err, errAgain) {
			return err == nil
		}
	}
	return false
}

// recordFailedPoll lets c's next command restart the busy polling, or postpones it after loneTries failures in a row.
func (d *dispatcher) recordFailedPoll(c *conn) {
	d.mu.Lock()
	c.late++
	if c.late < loneTries {
		d.rounds = min(d.rounds, loneRounds-1)
	} else {
		d.rounds = -loneAgain
	}
	d.mu.Unlock()
}

// slowYield records a yield that exceeded loneSlow. If the previous one was recent, it pauses all busy polling.
func (l *lone) slowYield(now, took time.Duration) {
	if last := time.Duration(l.slow.Swap(int64(now))); now-last > loneClose*took {
		return
	}
	l.served.Store(nil)
	if l.paused.CompareAndSwap(false, true) {
		time.AfterFunc(lonePause*took, func() { l.paused.Store(false) })
	}
}

// unmute restores the low-water mark that awaitLone raised, so that epoll reports any input again. Only the goroutine
// that owns c may call it.
func (c *conn) unmute() {
	if c.muted {
		c.muted = false
		c.sock.setLowWater(1)
	}
}

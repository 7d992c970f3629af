//go:build !portable

package memcache

import (
	"math"
	"time"

	"golang.org/x/sys/unix"
)

// Keepalives find a vanished host only while nothing is being sent to it. If a job goes to a worker whose host has
// vanished, Linux retransmits it for a quarter of an hour.
//
// TCP_USER_TIMEOUT would shorten that, but it also ends a connection whose receive window stays closed, although the
// peer answers every probe. A worker that has prefetched jobs, and reads none while it runs the first, would lose them.
// So a timer asks the kernel instead whether the peer still answers.

// minUnanswered is how many retransmissions or probes in a row must be outstanding. Silence alone proves nothing,
// because a closed window is probed as rarely as every two minutes.
const minUnanswered = 3

// watchPeer arranges to close c once its peer has not answered for Server.maxPeerSilence.
func (c *conn) watchPeer() {
	if c.hangupSock == nil {
		return
	}

	c.peerTimer = time.AfterFunc(math.MaxInt64, c.checkPeer) // must not fire before the field is set
	c.peerTimer.Reset(c.srv.maxPeerSilence())
}

// checkPeer closes c if its peer has vanished, and otherwise schedules the next check. It runs on the timer's
// goroutine.
func (c *conn) checkPeer() {
	info := c.tcpInfo()
	if info == nil {
		return
	}

	// Data that acknowledges nothing new, such as noreply commands, does not update Last_ack_recv.
	limit := c.srv.maxPeerSilence()
	silence := time.Duration(min(info.Last_ack_recv, info.Last_data_recv)) * time.Millisecond
	unanswered := max(info.Retransmits, info.Probes)
	if silence < limit || unanswered < minUnanswered {
		shortestPause := limit / 10
		c.peerTimer.Reset(max(limit-silence, shortestPause))
		return
	}

	c.srv.warnRateLimited(c.host(), "disconnected a client whose host no longer answers", "peer", c.peer)

	// Discard the unsent replies. If the host came back, it would otherwise get a job that another worker has by then.
	c.handoffMu.Lock()
	c.hangupSock.resetOnClose()
	c.handoffMu.Unlock()

	c.forceClose()
}

// tcpInfo returns the kernel's state of the connection, or nil if that is closed or does not use TCP.
func (c *conn) tcpInfo() (info *unix.TCPInfo) {
	c.handoffMu.Lock() // the owner may replace the descriptor; see leavePoller
	defer c.handoffMu.Unlock()

	c.hangupSock.Control(func(fd uintptr) {
		if result, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
			info = result
		}
	})
	return info
}

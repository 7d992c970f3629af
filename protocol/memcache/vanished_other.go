//go:build !linux || portable

package memcache

import (
	"runtime"

	"golang.org/x/sys/unix"
)

// watchPeer has macOS close c after retransmitting for Server.maxPeerSilence. Keepalives pause meanwhile, so they
// would not notice that the peer has vanished. The limit spares a peer that merely keeps its receive window closed.
func (c *conn) watchPeer() {
	if c.hangupSock == nil || runtime.GOOS != "darwin" {
		return
	}

	const retransmitDropTime = 0x80 // TCP_RXT_CONNDROPTIME, which package unix defines only for macOS
	c.hangupSock.Control(func(fd uintptr) {
		// The call fails harmlessly on a Unix socket.
		unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, retransmitDropTime, int(c.srv.maxPeerSilence().Seconds()))
	})
}

//go:build !linux || portable

package hangup

import (
	"runtime"

	"golang.org/x/sys/unix"
)

// OnSocket reports whether the peer has closed its side. Peeking would miss an end behind unread input, such as the
// closing alert of TLS.
func OnSocket(fd uintptr) bool {
	closedEvents := int16(unix.POLLHUP) // macOS reports it as soon as the peer has closed its side
	if runtime.GOOS == "linux" {
		closedEvents |= 0x2000 // POLLRDHUP, which package unix does not define for macOS
	}

	pollFDs := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN | closedEvents}}
	for {
		_, err := unix.Poll(pollFDs, 0) // a timeout of 0 returns at once
		if err == unix.EINTR {
			continue
		}
		if err != nil {
			return false
		}

		return pollFDs[0].Revents&closedEvents != 0
	}
}

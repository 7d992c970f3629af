//go:build !portable

package hangup

import (
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// OnSocket reports whether the peer has closed its side. It bypasses the scheduler, which would wake its monitor thread.
func OnSocket(fd uintptr) bool {
	pollFD := unix.PollFd{Fd: int32(fd), Events: unix.POLLRDHUP}
	var timeout unix.Timespec // zero, so that the call returns at once

	const fdCount = 1
	ready, _, errno := syscall.RawSyscall6(unix.SYS_PPOLL,
		uintptr(unsafe.Pointer(&pollFD)), fdCount, uintptr(unsafe.Pointer(&timeout)), 0, 0, 0)
	return errno == 0 && ready > 0
}

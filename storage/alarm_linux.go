//go:build !portable

package storage

import (
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// An alarm makes a Go timer punctual. An idle Go process sleeps in epoll with a timeout in whole milliseconds, which is
// longer than a local fsync. The alarm is a timerfd in the runtime's poller. Nobody reads it: its expiry ends that
// sleep, and the runtime then runs the timers that are due. If there is no descriptor to spare, timers are merely late.
type alarm struct {
	once sync.Once
	file *os.File // nil if it could not be opened
}

// set makes the alarm go off after delay, or cancels it if delay is 0. The alarm only wakes the Go runtime, so that it
// runs its timers on time. Errors are ignored, because those timers are then merely late.
func (a *alarm) set(delay time.Duration) {
	a.once.Do(func() {
		fd, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK|unix.TFD_CLOEXEC)
		if err != nil {
			return
		}
		a.file = os.NewFile(uintptr(fd), "timerfd")
	})

	// If the timerfd could not be created, a.file is nil, and SyscallConn returns an error.
	raw, err := a.file.SyscallConn()
	if err != nil {
		return
	}

	_ = raw.Control(func(fd uintptr) {
		expiry := unix.ItimerSpec{Value: unix.NsecToTimespec(int64(delay))}
		_ = unix.TimerfdSettime(int(fd), 0, &expiry, nil)
	})
}

// close releases the alarm's file descriptor. It may run concurrently with set, which does nothing afterwards.
func (a *alarm) close() {
	a.once.Do(func() {}) // waits for a set that is opening the file, and keeps later ones from opening it

	if a.file != nil {
		a.file.Close()
	}
}

//go:build !portable

package main

import (
	"encoding/binary"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// A pacer wakes one goroutine once a period. The runtime's timers may fire a millisecond late in an idle program, and that would count as
// the server's latency. A timerfd is precise to microseconds.
type pacer struct {
	file *os.File
	buf  [8]byte
}

// newPacer returns a pacer that ticks at first and then every period, which must be positive. Overdue ticks fire
// at once.
func newPacer(first time.Time, period time.Duration) (*pacer, error) {
	fd, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK|unix.TFD_CLOEXEC)
	if err != nil {
		return nil, os.NewSyscallError("timerfd_create", err)
	}

	firstNanos, err := timerfdTime(first)
	if err != nil {
		unix.Close(fd)
		return nil, err
	}

	spec := unix.ItimerSpec{Value: unix.NsecToTimespec(firstNanos), Interval: unix.NsecToTimespec(int64(period))}
	if err := unix.TimerfdSettime(fd, unix.TFD_TIMER_ABSTIME, &spec, nil); err != nil {
		unix.Close(fd)
		return nil, os.NewSyscallError("timerfd_settime", err)
	}

	return &pacer{file: os.NewFile(uintptr(fd), "timerfd")}, nil
}

// timerfdTime converts t to nanoseconds of the kernel's monotonic clock: at least 1, because 0 would disarm a timer.
func timerfdTime(t time.Time) (int64, error) {
	// A preemption between the two clock readings would make every tick early, so take the latest of several results.
	const attempts = 5
	latest := int64(1)
	for range attempts {
		var now unix.Timespec
		if err := unix.ClockGettime(unix.CLOCK_MONOTONIC, &now); err != nil {
			return 0, os.NewSyscallError("clock_gettime", err)
		}

		estimate := now.Nano() + int64(time.Until(t))
		latest = max(latest, estimate)
	}
	return latest, nil
}

// wait blocks until a tick is due. It returns how many ticks have passed since the last call, at least 1.
func (p *pacer) wait() (int64, error) {
	if _, err := p.file.Read(p.buf[:]); err != nil {
		return 0, err
	}

	ticks := binary.NativeEndian.Uint64(p.buf[:]) // A timerfd reads as its number of expirations.
	return int64(ticks), nil
}

func (p *pacer) close() { p.file.Close() }

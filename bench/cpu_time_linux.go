//go:build !portable

package main

import (
	"fmt"
	"time"

	"golang.org/x/sys/unix"
)

// cpu returns the CPU time of the process so far. It reads the process's clock, because /proc rounds to 10 ms.
func (p *process) cpu() (time.Duration, error) {
	// Compute the clock's ID as clock_getcpuclockid does: the inverted PID, followed by three bits for the kind.
	const schedulerClock = 2 // the kernel's CPUCLOCK_SCHED
	pid := int32(p.cmd.Process.Pid)
	clockID := ^pid<<3 | schedulerClock

	var cpuTime unix.Timespec
	if err := unix.ClockGettime(clockID, &cpuTime); err != nil {
		return 0, fmt.Errorf("CPU time: %w", err)
	}
	return time.Duration(cpuTime.Nano()), nil
}

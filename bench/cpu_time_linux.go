//go:build !portable

package main

import (
	"fmt"
	"time"

	"golang.org/x/sys/unix"
)

// cpu returns the CPU time of the process so far. It reads the process's clock, because /proc rounds to 10 ms.
func (p *process) cpu() (time.Duration, error) {
	clockID := ^int32(p.cmd.Process.Pid)<<3 | 2 // as clock_getcpuclockid computes it
	var cpuTime unix.Timespec
	if err := unix.ClockGettime(clockID, &cpuTime); err != nil {
		return 0, fmt.Errorf("CPU time: %w", err)
	}
	return time.Duration(cpuTime.Nano()), nil
}

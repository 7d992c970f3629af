package main

import (
	"os"
	"strconv"
	"strings"
	"time"
)

// cpuTimes is the machine's CPU time since boot, in ticks. It is zero without /proc.
type cpuTimes struct {
	idle  int64 // including waits for disks
	steal int64 // that the host of a virtual machine gave to others
	total int64
}

// readCPUTimes returns the machine's CPU times since boot, or zeros if /proc/stat cannot be read.
func readCPUTimes() cpuTimes {
	stat, _ := os.ReadFile("/proc/stat")
	return parseCPUTimes(string(stat))
}

// parseCPUTimes parses the first line of /proc/stat, whose fields after "cpu" are numbers of ticks:
//
//	cpu user nice system idle iowait irq softirq steal guest guest_nice
func parseCPUTimes(stat string) (times cpuTimes) {
	const (
		idleField   = 4
		iowaitField = 5
		stealField  = 8
	)

	line, _, _ := strings.Cut(stat, "\n")
	for i, word := range strings.Fields(line) {
		ticks, _ := strconv.ParseInt(word, 10, 64) // 0 for the name of the line
		times.total += ticks

		switch i {
		case idleField, iowaitField:
			times.idle += ticks
		case stealField:
			times.steal = ticks
			return times // the guest times that follow are part of the user times
		}
	}
	return times
}

// sharesSince returns two shares of the CPU time that has passed since the reading before, each from 0 to 1: how much
// was not idle, and how much the virtual machine's host gave to others.
func (t cpuTimes) sharesSince(before cpuTimes) (busy, stolen float64) {
	total := float64(t.total - before.total)
	if total == 0 {
		return 0, 0
	}

	idleShare := float64(t.idle-before.idle) / total
	stolen = float64(t.steal-before.steal) / total
	return 1 - idleShare, stolen
}

// measureCPUUse watches the machine for period, and returns the share of its CPU time that was in use.
func measureCPUUse(period time.Duration) float64 {
	before := readCPUTimes()
	time.Sleep(period)
	busyShare, _ := readCPUTimes().sharesSince(before)
	return busyShare
}

// watchSteal samples the steal time, which is the CPU time that the host of a virtual machine gives to other guests.
// Calling stop ends that, and adds a note to the report if a quarter or more of any second was stolen. With
// -idle-check=0, it does nothing.
func (e *env) watchSteal(read func() cpuTimes) (stop func()) {
	if e.idleCheckTime == 0 {
		return func() {}
	}

	first := read()
	result := make(chan float64)
	go sampleSteal(read, first, result)

	return func() {
		worst := <-result // This receive also makes sampleSteal return.
		if worst >= 0.25 {
			_, mean := read().sharesSince(first)
			e.note("steal time was %.0f%% of the run, and %.0f%% of its worst second", 100*mean, 100*worst)
		}
	}
}

// sampleSteal measures each second's share of stolen CPU time, starting from the reading last. It offers the highest
// share so far on result, and returns once that has been received.
func sampleSteal(read func() cpuTimes, last cpuTimes, result chan<- float64) {
	worst := 0.0
	for {
		select {
		case result <- worst:
			return
		case <-time.After(time.Second):
			now := read()
			_, stolen := now.sharesSince(last)
			last = now
			worst = max(worst, stolen)
		}
	}
}

package kyoto

import (
	"os"
	"runtime/metrics"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// systemUsage returns the CPU time in seconds and the memory usage in bytes, under the keys of Kyoto Tycoon's report.
// Values that the operating system does not provide are omitted.
func systemUsage() map[string]string {
	usage := map[string]string{}

	var rusage syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &rusage); err == nil {
		usage["sys_ru_utime"] = formatSeconds(time.Duration(rusage.Utime.Nano()))
		usage["sys_ru_stime"] = formatSeconds(time.Duration(rusage.Stime.Nano()))
	}

	// Start with the Go runtime's figures. Where /proc exists, the kernel's replace them.
	total, rss := runtimeMemory()
	usage["sys_mem_peak"] = total
	usage["sys_mem_size"] = total
	usage["sys_mem_rss"] = rss
	copyKilobytes(usage, "/proc/self/status", map[string]string{
		"VmPeak": "sys_mem_peak",
		"VmSize": "sys_mem_size",
		"VmRSS":  "sys_mem_rss",
	})
	copyKilobytes(usage, "/proc/meminfo", map[string]string{
		"MemTotal": "sys_mem_total",
		"MemFree":  "sys_mem_free",
		"Cached":   "sys_mem_cached",
	})

	return usage
}

// copyKilobytes reads lines such as "Name:  123 kB" from path, and stores each value in bytes as usage[names[Name]]. It
// ignores other names and an unreadable file.
func copyKilobytes(usage map[string]string, path string, names map[string]string) {
	data, err := os.ReadFile(path)
	if err != nil {
		return
	}

	for line := range strings.Lines(string(data)) {
		name, value, _ := strings.Cut(line, ":")
		key, ok := names[name]
		if !ok {
			continue
		}

		number, isKB := strings.CutSuffix(strings.TrimSpace(value), " kB")
		if kilobytes, err := strconv.ParseInt(number, 10, 64); err == nil && isKB {
			usage[key] = strconv.FormatInt(kilobytes*1024, 10)
		}
	}
}

// runtimeMemory returns how many bytes the Go runtime has mapped, and how many of those it has not released to the
// operating system.
func runtimeMemory() (total, resident string) {
	samples := []metrics.Sample{
		{Name: "/memory/classes/total:bytes"},
		{Name: "/memory/classes/heap/released:bytes"},
	}
	metrics.Read(samples)

	mapped := samples[0].Value.Uint64()
	released := samples[1].Value.Uint64()
	return strconv.FormatUint(mapped, 10), strconv.FormatUint(mapped-released, 10)
}

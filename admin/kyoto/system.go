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
	m := map[string]string{}
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err == nil {
		m["sys_ru_utime"] = formatSeconds(time.Duration(u.Utime.Nano()))
		m["sys_ru_stime"] = formatSeconds(time.Duration(u.Stime.Nano()))
	}

	// Start with the Go runtime's figures. Where /proc exists, the kernel's replace them.
	total, rss := runtimeMemory()
	m["sys_mem_peak"] = total
	m["sys_mem_size"] = total
	m["sys_mem_rss"] = rss
	copyKilobytes(m, "/proc/self/status", map[string]string{
		"VmPeak": "sys_mem_peak",
		"VmSize": "sys_mem_size",
		"VmRSS":  "sys_mem_rss",
	})
	copyKilobytes(m, "/proc/meminfo", map[string]string{
		"MemTotal": "sys_mem_total",
		"MemFree":  "sys_mem_free",
		"Cached":   "sys_mem_cached",
	})
	return m
}

// copyKilobytes reads lines such as "Name:  123 kB" from path, and stores each value in bytes as m[names[Name]]. It
// ignores other names and an unreadable file.
func copyKilobytes(m map[string]string, path string, names map[string]string) {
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
		if n, err := strconv.ParseInt(number, 10, 64); err == nil && isKB {
			m[key] = strconv.FormatInt(n<<10, 10)
		}
	}
}

// runtimeMemory returns how many bytes the Go runtime has mapped, and how many of those it has not released to the
// operating system.
func runtimeMemory() (total, resident string) {
	s := []metrics.Sample{{Name: "/memory/classes/total:bytes"}, {Name: "/memory/classes/heap/released:bytes"}}
	metrics.Read(s)
	all, released := s[0].Value.Uint64(), s[1].Value.Uint64()
	return strconv.FormatUint(all, 10), strconv.FormatUint(all-released, 10)
}

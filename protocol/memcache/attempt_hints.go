package memcache

import (
	"bytes"
	"strconv"
	"time"
)

// attemptHints is what a worker adds about an attempt when it ends the delivery, as in Prun_us=1500,skipped=terminated. Older servers
// ignore the flag P, so a client needs no fallback.
type attemptHints struct {
	runTime    time.Duration // 0: not reported
	skipped    bool
	skipReason []byte
}

// attemptHints reads them from a command with a receipt. It ignores what it cannot parse, because proxies use the flag too, and a refused
// ack would repeat the job.
func (c *conn) attemptHints() (h attemptHints) {
	list := c.hint("")
	if len(list) == 0 || c.cmd.Key.Receipt == 0 {
		return h
	}
	for hint := range bytes.SplitSeq(list, []byte(",")) {
		name, value, _ := bytes.Cut(hint, []byte("="))
		switch string(name) {
		case "run_us":
			const bits = 50 // so that it fits a Duration
			if us, err := strconv.ParseUint(string(value), 10, bits); err == nil {
				h.runTime = max(time.Duration(us)*time.Microsecond, time.Nanosecond)
			}
		case "skipped":
			h.skipped = true
			h.skipReason = value
		}
	}
	return h
}

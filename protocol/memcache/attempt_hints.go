package memcache

import (
	"bytes"
	"strconv"
	"time"

	"qserver/protocol/memcache/wire"
)

// attemptHint returns the value of a hint that a worker has sent while ending a delivery by receipt.
func (c *conn) attemptHint(name string) (value []byte, ok bool) {
	if c.cmd.Key.Receipt == 0 {
		return nil, false
	}
	return c.listedHint(name)
}

// listedHint returns the value of one of the current command's hints. The meta flag P carries them as a list, such as
// "run_us=1500,skipped=terminated". Older servers ignore that flag, so a client needs no fallback.
func (c *conn) listedHint(name string) (value []byte, ok bool) {
	if c.cmd.Protocol != wire.MetaText {
		return nil, false
	}

	list := c.protoState.meta.Hint()
	if len(list) == 0 {
		return nil, false
	}

	for hint := range bytes.SplitSeq(list, []byte(",")) {
		key, value, _ := bytes.Cut(hint, []byte("="))
		if string(key) == name {
			return value, true
		}
	}
	return nil, false
}

// reportRunTime tells the session how long a job ran, if its worker has sent that in the hint run_us. It ignores an
// invalid value, because a refused ack would repeat the job.
func (c *conn) reportRunTime() {
	value, ok := c.attemptHint("run_us")
	if !ok {
		return
	}

	const bits = 50 // so that it fits a Duration
	micros, err := strconv.ParseUint(string(value), 10, bits)
	if err != nil {
		return
	}

	runTime := time.Duration(micros) * time.Microsecond
	c.session.ReportRunTime(c.cmd.Key.Receipt, runTime)
}

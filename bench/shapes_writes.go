package main

import (
	"fmt"
	"os"
	"strconv"
	"strings"
)

// fileIO is what a process has caused to be written to disks, and what it has read from files and sockets without mapping them.
type fileIO struct{ written, read size }

// fileIO reads the process's I/O counters from /proc. It fails on systems other than Linux.
func (p *process) fileIO() (counters fileIO, err error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/io", p.cmd.Process.Pid))
	if err != nil {
		return counters, fmt.Errorf("bytes written: %w", err)
	}

	for line := range strings.Lines(string(text)) {
		name, rest, _ := strings.Cut(line, ":") // as in "write_bytes: 4096"
		value, _ := strconv.ParseInt(strings.TrimSpace(rest), 10, 64)

		switch name {
		case "write_bytes":
			counters.written = size(value)
		case "rchar":
			counters.read = size(value)
		}
	}
	return counters, nil
}

// shapeWrites are the counters of one round, each since the start of its process.
type shapeWrites struct {
	payloadBytes                        size
	afterFill, afterRestart, afterDrain fileIO
}

// mixedMessage returns a template for bodies whose sizes are spread evenly from minBytes to maxBytes. A body's size
// looks random, but depends only on its message number, so that the receiver can verify it.
func mixedMessage(minBytes, maxBytes int) *message {
	msg := newMessage(max(minBytes, maxBytes))
	if maxBytes > minBytes {
		sizeCount := uint64(maxBytes - minBytes + 1)
		msg.length = func(id int64) int64 {
			extraBytes := scramble(id) % sizeCount
			return int64(minBytes) + int64(extraBytes)
		}
	}
	return msg
}

// scramble hashes n to 56 bits. The multipliers are those of the SplitMix64 generator.
func scramble(n int64) uint64 {
	hash := uint64(n) * 0x9e3779b97f4a7c15
	hash ^= hash >> 30
	hash *= 0xbf58476d1ce4e5b9
	hash ^= hash >> 27
	return hash >> 8
}

// payloadBytes returns the total size of the first messageCount bodies.
func (m *message) payloadBytes(messageCount int64) (total size) {
	if m.length == nil { // All bodies have the same size.
		return size(messageCount) * size(len(m.body))
	}

	for i := range messageCount {
		total += size(m.length(i))
	}
	return total
}

// reportWrites adds a table of qserver's write amplification while it fills a backlog, restarts and drains it.
func reportWrites(e *env, cases []*shapeCase) {
	t := e.table("Bytes written per payload byte, and the work of the restart",
		"shape", "messages", "server", "payload",
		"fill", "restart", "drain", "total",
		"restart reads", "restart writes")

	for _, result := range cases {
		writes := result.writes
		if writes.payloadBytes <= 0 || !result.target.isQserver {
			continue
		}

		// The counters belong to the process, so they begin again at zero with the restart.
		fill := writes.afterFill.written
		restart := writes.afterRestart.written
		drain := writes.afterDrain.written - restart
		total := fill + restart + drain

		perPayloadByte := func(written size) ratio { return ratio(written) / ratio(writes.payloadBytes) }
		t.row(
			result.shape.name, count(result.n), result.target.name, writes.payloadBytes,
			perPayloadByte(fill), perPayloadByte(restart), perPayloadByte(drain), perPayloadByte(total),
			writes.afterRestart.read, writes.afterRestart.written)
	}
}

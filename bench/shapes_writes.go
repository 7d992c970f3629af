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
func (p *process) fileIO() (io fileIO, err error) {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/io", p.cmd.Process.Pid))
	if err != nil {
		return io, fmt.Errorf("bytes written: %w", err)
	}
	for line := range strings.Lines(string(b)) {
		name, rest, _ := strings.Cut(line, ":")
		if field := map[string]*size{"write_bytes": &io.written, "rchar": &io.read}[name]; field != nil {
			n, _ := strconv.ParseInt(strings.TrimSpace(rest), 10, 64)
			*field = size(n)
		}
	}
	return io, nil
}

// shapeWrites are the counters of one round, each since the start of its process.
type shapeWrites struct {
	payloadBytes                        size
	afterFill, afterRestart, afterDrain fileIO
}

// mixedMessage returns a message whose lengths are spread evenly from least to most bytes, in random order.
func mixedMessage(least, most int) *message {
	m := newMessage(max(least, most))
	if most > least {
		m.length = func(n int64) int64 {
			h := uint64(n) * 0x9e3779b97f4a7c15
			h = (h ^ h>>30) * 0xbf58476d1ce4e5b9
			return int64(least) + int64((h^h>>27)>>8%uint64(most-least+1))
		}
	}
	return m
}

// payloadBytes returns the total size of the first n bodies.
func (m *message) payloadBytes(n int64) (total size) {
	if m.length == nil {
		return size(n) * size(len(m.body))
	}
	for i := range n {
		total += size(m.length(i))
	}
	return total
}

func reportWrites(e *env, cases []*shapeCase) {
	t := e.table("Bytes written per payload byte, and the work of the restart", "shape", "messages", "server", "payload",
		"fill", "restart", "drain", "total", "restart reads", "restart writes")
	for _, c := range cases {
		if w := c.writes; w.payloadBytes > 0 && c.target.isQserver {
			per := func(written size) ratio { return ratio(written) / ratio(w.payloadBytes) }
			t.row(c.shape.name, count(c.n), c.target.name, w.payloadBytes, per(w.afterFill.written), per(w.afterRestart.written),
				per(w.afterDrain.written-w.afterRestart.written), per(w.afterFill.written+w.afterDrain.written), w.afterRestart.read, w.afterRestart.written)
		}
	}
}

// Package journald marks lines of output with their priority, so that journalctl -p can select them. systemd removes
// the mark, such as <4>, from the start of each line. Start reading at [Wrap].
package journald

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"regexp"
	"syscall"
)

// Priority is the mark of a syslog level.
type Priority string

// The priorities that correspond to the levels of log/slog.
const (
	Error   Priority = "<3>"
	Warning Priority = "<4>"
	Info    Priority = "<6>"
	Debug   Priority = "<7>"
)

// Wrap returns a writer that marks each line with its priority if w is connected to systemd's journal, and otherwise w
// itself. Lines without a log level get the priority plain.
func Wrap(w io.Writer, plain Priority) io.Writer {
	if !Connected(w) {
		return w
	}
	return Mark(w, plain)
}

// Connected reports whether w is the stream that systemd has connected to the journal. It is not enough that
// JOURNAL_STREAM is set, because a process inherits that even if its output is redirected.
func Connected(w io.Writer) bool {
	file, ok := w.(*os.File)
	if !ok {
		return false
	}

	info, err := file.Stat()
	if err != nil {
		return false
	}

	stat, ok := info.Sys().(*syscall.Stat_t)
	if !ok {
		return false
	}

	deviceAndInode := fmt.Sprintf("%d:%d", stat.Dev, stat.Ino)
	return os.Getenv("JOURNAL_STREAM") == deviceAndInode
}

// Mark returns a writer that marks the lines of slog's text and JSON handlers by their level, and other lines as plain,
// unless they have a mark already. Each Write must consist of whole lines.
// It is safe for concurrent use if w is.
func Mark(w io.Writer, plain Priority) io.Writer { return marker{w: w, defaultPriority: plain} }

type marker struct {
	w               io.Writer
	defaultPriority Priority
}

// Write writes each line of text with its priority in front. The count that it returns excludes those prefixes.
func (m marker) Write(text []byte) (written int, err error) {
	for line := range bytes.Lines(text) {
		prefix := m.prefix(line)
		marked := append([]byte(prefix), line...)

		n, err := m.w.Write(marked)
		written += max(n-len(prefix), 0)
		if err != nil {
			return written, err
		}
	}

	return written, nil
}

var (
	markedOrEmpty = regexp.MustCompile(`^(<[0-7]>|\n)`)
	slogLevel     = regexp.MustCompile(`^(?:time=\S+ level=|\{"time":"[^"]+","level":")(ERROR|WARN|INFO|DEBUG)`)
	priorities    = map[string]Priority{"ERROR": Error, "WARN": Warning, "INFO": Info, "DEBUG": Debug}
)

// prefix returns the priority tag, such as <4>, to write before line, or "" if line is empty or already has one. A
// newline precedes the tag, because a child process that shares the stream may have left its last line unfinished. The
// journal discards empty lines.
func (m marker) prefix(line []byte) string {
	if markedOrEmpty.Match(line) {
		return ""
	}

	priority := m.defaultPriority
	if match := slogLevel.FindSubmatch(line); match != nil {
		level := match[1]
		priority = priorities[string(level)]
	}
	return "\n" + string(priority)
}

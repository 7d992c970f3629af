package jobcommand

import (
	"slices"
	"strings"
	"sync"
)

const (
	// tailBytes limits each of the two parts of a summary, so that it fits into the 4096 bytes of a job's error.
	tailBytes = 2000

	// searchedBytes is how far back an exception's message is found. Java prints up to 1,024 frames after it.
	searchedBytes = 128 << 10
)

// tail keeps the end of a command's standard error. It is safe for concurrent use.
type tail struct {
	mu   sync.Mutex
	data []byte
}

// add appends output, and discards old data as long as the last searchedBytes remain.
func (t *tail) add(output []byte) {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.data = append(t.data, output...)
	if len(t.data) > 2*searchedBytes { // trimming at each write would copy all of it for each line
		t.data = slices.Delete(t.data, 0, len(t.data)-searchedBytes)
	}
}

// summary returns the end of the output as valid UTF-8. If it has several lines, the reason for the exit also stands at
// the top, because listings show and group errors by their first line. That is the message of an uncaught exception, or
// else the last line.
func (t *tail) summary() string {
	longTail := t.last(searchedBytes)
	shortTail := t.last(tailBytes)
	if !strings.ContainsAny(longTail, "\r\n") {
		return shortTail
	}

	reason := exceptionMessage(strings.Split(longTail, "\n"))
	if reason == "" {
		lastLineStart := strings.LastIndexAny(shortTail, "\r\n") + 1
		reason = shortTail[lastLineStart:]
	}
	if reason == shortTail { // as when the last line is so long that it fills shortTail
		return shortTail
	}

	reason = reason[:min(len(reason), tailBytes)]
	reason = strings.ToValidUTF8(reason, "") // the cut may have split a character
	return strings.TrimSpace(reason) + "\n\n" + shortTail
}

// last returns up to size bytes from the end, as valid UTF-8 without surrounding space.
func (t *tail) last(size int) string {
	t.mu.Lock()
	defer t.mu.Unlock()

	start := max(0, len(t.data)-size)
	text := strings.ToValidUTF8(string(t.data[start:]), "?")
	return strings.TrimSpace(text)
}

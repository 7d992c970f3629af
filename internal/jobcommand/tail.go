package jobcommand

import (
	"slices"
	"strings"
	"sync"
)

// tailBytes is small enough for a summary, which can repeat nearly all of it, to fit into the 4096 bytes of a job's error.
const tailBytes = 2000

// tail keeps the end of a command's standard error. It is safe for concurrent use.
type tail struct {
	mu   sync.Mutex
	data []byte
}

func (t *tail) add(output []byte) {
	t.mu.Lock()
	defer t.mu.Unlock()
	output = output[max(0, len(output)-tailBytes):]
	t.data = append(t.data, output...)
	if excess := len(t.data) - tailBytes; excess > 0 {
		t.data = slices.Delete(t.data, 0, excess)
	}
}

// summary returns the output as valid UTF-8. If it has several lines, the last one also stands at the top: listings show and group
// errors by their first line, whereas a program usually prints the reason for its exit last.
func (t *tail) summary() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	text := strings.TrimSpace(strings.ToValidUTF8(string(t.data), "?"))
	lastBreak := strings.LastIndexAny(text, "\r\n")
	if lastBreak < 0 {
		return text
	}
	lastLine := strings.TrimSpace(text[lastBreak:])
	return lastLine + "\n\n" + text
}

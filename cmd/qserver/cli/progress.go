package cli

import (
	"fmt"
	"io"
	"sync"
	"time"

	"qserver/cmd/qserver/terminal"
)

// Progress prints the progress of a long operation, at most one line per second. It prints nothing in the first
// second. Its methods are safe for concurrent use.
type Progress struct {
	w     io.Writer
	now   func() time.Time
	every time.Duration

	mu   sync.Mutex // guards last
	last time.Time
}

// NewProgress returns a Progress that writes to w.
func NewProgress(w io.Writer) *Progress {
	return &Progress{w: w, now: time.Now, every: time.Second, last: time.Now()}
}

// NewTerminalProgress returns a Progress that prints only if w is a terminal. It suits commands that run on a schedule,
// because cron mails any output.
func NewTerminalProgress(w io.Writer) *Progress {
	if terminal.File(w) == nil {
		w = io.Discard
	}
	return NewProgress(w)
}

// Report prints that done out of total units of a step are complete, unless the last line is less than a second old.
// Pass 0 if the total is unknown.
func (p *Progress) Report(step string, done, total int64) {
	p.mu.Lock()
	now := p.now()
	due := now.Sub(p.last) >= p.every
	if due {
		p.last = now
	}
	p.mu.Unlock()

	if due {
		fmt.Fprintf(p.w, "qserver: %s\n", ProgressText(step, done, total))
	}
}

// ProgressText formats a step's progress as Report does: as a percentage, or as a count if total is 0.
func ProgressText(step string, done, total int64) string {
	if total <= 0 {
		return fmt.Sprintf("%s: %d", step, done)
	}

	percent := int64(float64(done) / float64(total) * 100)
	return fmt.Sprintf("%s: %d %%", step, min(percent, 100))
}

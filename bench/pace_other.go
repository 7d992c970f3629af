//go:build !linux || portable

package main

import "time"

// A pacer wakes one goroutine once a period, by the runtime's timers.
type pacer struct {
	next   time.Time
	period time.Duration
}

// newPacer returns a pacer that ticks at first and then every period, which must be positive. Overdue ticks fire
// at once.
func newPacer(first time.Time, period time.Duration) (*pacer, error) {
	return &pacer{next: first, period: period}, nil
}

// wait blocks until a tick is due. It returns how many ticks have passed since the last call, at least 1.
func (p *pacer) wait() (int64, error) {
	time.Sleep(time.Until(p.next))

	ticks := int64(time.Since(p.next)/p.period) + 1
	p.next = p.next.Add(time.Duration(ticks) * p.period)
	return ticks, nil
}

// close does nothing. Only the Linux pacer has a file to close.
func (p *pacer) close() {}

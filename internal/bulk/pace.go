package bulk

import (
	"sync/atomic"
	"time"
)

const (
	workPortion = 200 * time.Microsecond // between two rests
	restTime    = 50 * time.Microsecond  // an idle runtime makes this up to a millisecond, and a busy host far longer

	// maxPaused is how long a task may pause in all. It bounds the cost of pacing where sleeps or the disk are slow.
	maxPaused = 250 * time.Millisecond
)

// A Pacer makes a background task pause now and then, so that requests find a free core and an idle disk.
//
// The task may hold locks while it pauses, provided that everyone else calls Suspend before waiting for one of them.
// Suspend is safe for concurrent use. The caller must serialize the other methods. A nil Pacer never pauses.
type Pacer struct {
	suspensions atomic.Int32
	interrupt   chan struct{} // ends a rest

	isUrgent  func() bool // nil outside a task
	resumedAt time.Time   // when the last rest ended
	paused    time.Duration
	steps     uint8
}

// NewPacer returns a Pacer that has no task yet.
func NewPacer() *Pacer { return &Pacer{interrupt: make(chan struct{}, 1)} }

// Begin starts a task, which lasts until End. It does not pause while isUrgent returns true.
func (p *Pacer) Begin(isUrgent func() bool) {
	p.isUrgent = isUrgent
	p.resumedAt = time.Now()
	p.paused = 0
}

// End ends the task, and returns how long it has paused in all.
func (p *Pacer) End() time.Duration {
	p.isUrgent = nil
	return p.paused
}

// Suspend ends a rest at once, and prevents all pauses until resume is called. It never blocks.
func (p *Pacer) Suspend() (resume func()) {
	if p == nil {
		return func() {}
	}

	p.suspensions.Add(1)
	select {
	case p.interrupt <- struct{}{}: // if no rest is in progress, this only shortens the next one
	default:
	}
	return func() { p.suspensions.Add(-1) }
}

// MayPause reports whether there is a task, and it has time to spare now.
func (p *Pacer) MayPause() bool {
	return p != nil && p.isUrgent != nil && p.suspensions.Load() == 0 && p.paused < maxPaused && !p.isUrgent()
}

// Pause calls wait if the task has time to spare, and returns its error. Suspend cannot interrupt wait, so that should
// only do work which would otherwise be done later.
func (p *Pacer) Pause(wait func() error) error {
	if !p.MayPause() {
		return nil
	}

	began := time.Now()
	err := wait()
	p.paused += time.Since(began)
	return err
}

// Step is Rest after only a few microseconds of work, which is too little to read the clock each time.
func (p *Pacer) Step() {
	if p == nil {
		return
	}

	p.steps++
	if p.steps%32 == 0 {
		p.Rest()
	}
}

// Rest sleeps briefly if the task has done a portion of work, and has time to spare. Unlike runtime.Gosched, that frees
// the core, and lets the runtime poll the network.
func (p *Pacer) Rest() {
	if p == nil || p.isUrgent == nil || time.Since(p.resumedAt) < workPortion {
		return
	}

	_ = p.Pause(func() error {
		select {
		case <-time.After(restTime):
		case <-p.interrupt:
		}
		return nil
	})
	p.resumedAt = time.Now()
}

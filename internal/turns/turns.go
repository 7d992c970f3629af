// Package turns serializes and throttles requests that scan many queues or messages, to protect the latency of workers
// and producers. The main type is Turns. Start reading at Turns.Take.
package turns

import (
	"context"
	"time"
)

// burst is how long consecutive calls may run before pauses begin. Opening a dashboard page requests several lists at
// once.
const burst = 200 * time.Millisecond

// Turns runs one call at a time, and limits sustained use to half a core. Each call is charged twice its duration, and
// the next one waits until the charged time is at most burst ahead of the clock. For example, a single call of 500 ms
// is followed by a pause of 300 ms. It is safe for concurrent use.
type Turns struct {
	token        chan struct{} // holds a token during a call and the pause after it
	chargedUntil time.Time     // the end of the time charged so far; guarded by the token
}

// New returns an idle Turns.
func New() *Turns { return &Turns{token: make(chan struct{}, 1)} }

// Take waits for the caller's turn, runs do, and returns its error. If ctx is done while it waits, it
// returns ctx.Err() without calling do. The function do must not call Take on the same Turns, because it would wait for
// itself.
func (t *Turns) Take(ctx context.Context, do func() error) (err error) {
	select {
	case t.token <- struct{}{}:
	case <-ctx.Done():
		return ctx.Err()
	}

	begun := time.Now()
	defer t.endTurn(begun) // the longer the call, the longer the pause before the next

	Aside(func() { err = do() }) // runs it on a low-priority thread, and waits
	return err
}

// endTurn lets the next call run, after a pause if needed to keep calls to half of the time. Each call moves
// t.chargedUntil forward by twice its duration. The pause lasts until that time is at most burst ahead of the clock.
func (t *Turns) endTurn(begun time.Time) {
	now := time.Now()
	if t.chargedUntil.Before(begun) {
		t.chargedUntil = begun // idle time earns no credit
	}

	const chargeFactor = 2 // the call itself, and an equally long rest
	t.chargedUntil = t.chargedUntil.Add(chargeFactor * now.Sub(begun))

	if pause := t.chargedUntil.Sub(now) - burst; pause > 0 {
		time.AfterFunc(pause, func() { <-t.token })
	} else {
		<-t.token
	}
}

package cluster

import (
	"sync"
	"time"
)

// pauseAftermath is how long a follower may need after a pause to find its leader again, forward the requests that
// have piled up, and close the connections of the clients that have given up.
const pauseAftermath = 5 * time.Second

// pauseWatch notices when the process has not run, as in a paused VM. Unlike Store.StalledRecently, it ignores a slow
// disk, which does not keep a follower from forwarding.
type pauseWatch struct {
	mu              sync.Mutex
	lastCheck       time.Time
	aftermathEndsAt time.Time
}

// check reports whether a pause has ended within pauseAftermath. It must be called once per tick, and takes a gap of
// more than two ticks for a pause. Any call can notice that, so it does not matter who runs first afterward.
func (w *pauseWatch) check() (pausedRecently bool) {
	w.mu.Lock()
	defer w.mu.Unlock()

	now := time.Now()
	if !w.lastCheck.IsZero() && now.Sub(w.lastCheck) > 2*tickInterval {
		w.aftermathEndsAt = now.Add(pauseAftermath)
	}
	w.lastCheck = now

	return now.Before(w.aftermathEndsAt)
}

// pauseLoop checks for a pause at each tick. It does nothing else, so that nothing but a pause can delay it.
func (n *Node) pauseLoop() {
	for n.awaitTick() {
		n.pauses.check()
	}
}

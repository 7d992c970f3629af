// Package relay tells a leader's HTTP handlers whether the follower that forwarded a request stayed up long enough to forward the response.
//
// [Prober.With] attaches the [Follower] to a request's context. A handler gets it with [From], and calls
// [Follower.IfSurvives].
package relay

import (
	"context"
	"sync"
	"time"
)

// Responses are collected for one interval, and their follower is probed after another. Both together are well below the shortest HTTP lease.
const interval = 200 * time.Millisecond

// Prober probes each follower at most once per interval, however many requests it forwards.
type Prober struct {
	Alive func(follower string) bool // may block

	mu      sync.Mutex
	pending map[string][]func()
}

// Follower is the node that forwarded a request.
type Follower struct {
	prober *Prober
	name   string
}

type contextKey struct{}

// With returns the context for a request that the named follower has forwarded.
func (p *Prober) With(ctx context.Context, follower string) context.Context {
	return context.WithValue(ctx, contextKey{}, Follower{prober: p, name: follower})
}

// From returns the follower that forwarded the request, if there is one.
func From(ctx context.Context) (Follower, bool) {
	follower, ok := ctx.Value(contextKey{}).(Follower)
	return follower, ok
}

// IfSurvives calls confirm on another goroutine if f is still alive shortly afterward. Call it once the response is written.
func (f Follower) IfSurvives(confirm func()) {
	prober := f.prober
	prober.mu.Lock()
	defer prober.mu.Unlock()

	if prober.pending == nil {
		prober.pending = make(map[string][]func())
	}

	// The first callback opens a batch. Those that follow within the interval share its probe.
	if len(prober.pending[f.name]) == 0 {
		time.AfterFunc(interval, func() { prober.closeBatch(f.name) })
	}
	prober.pending[f.name] = append(prober.pending[f.name], confirm)
}

// closeBatch takes the follower's pending callbacks, and runs them one interval later if the follower is alive then.
func (p *Prober) closeBatch(follower string) {
	p.mu.Lock()
	defer p.mu.Unlock()

	batch := p.pending[follower]
	delete(p.pending, follower)

	time.AfterFunc(interval, func() {
		if !p.Alive(follower) {
			return
		}

		for _, confirm := range batch {
			confirm()
		}
	})
}

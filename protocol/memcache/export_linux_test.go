//go:build !portable

package memcache

import (
	"math"
	"runtime"
	"sync/atomic"
	"testing"
	"time"
)

// AllowCrowds makes the servers that the test starts next treat any disk as fast, and no dispatcher as saturated.
// The result replaces spareproc.OneThreadSuffices.
func AllowCrowds(t testing.TB) *atomic.Bool {
	light := new(atomic.Bool)
	procs, sync, suffices, samples := runtime.GOMAXPROCS(2), maxInlineSyncTime, oneThreadSuffices, saturatedAfter
	maxInlineSyncTime, oneThreadSuffices, saturatedAfter = time.Hour, light.Load, math.MaxInt
	t.Cleanup(func() {
		runtime.GOMAXPROCS(procs)
		maxInlineSyncTime, oneThreadSuffices, saturatedAfter = sync, suffices, samples
	})
	return light
}

// ForceCrowd gathers producers however few they are, or resets the policy.
func (s *Server) ForceCrowd(on bool) {
	s.crowdLoop.mu.Lock()
	defer s.crowdLoop.mu.Unlock()
	if s.crowdLoop.policy = (crowdPolicy{}); on {
		s.crowdLoop.policy = crowdPolicy{steadyLoadUntil: math.MaxInt64, step: math.MinInt32}
	}
}

func (s *Server) CrowdCommits() int64 { return s.crowdLoop.commits.Load() }

// Seated counts the connections of the crowd's dispatcher and of the first one.
func (s *Server) Seated() (crowd, first int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.conns {
		c.handoffMu.Lock()
		switch c.dispatcher {
		case s.crowdLoop.dispatcher:
			crowd++
		case s.dispatchers[0]:
			first++
		}
		c.handoffMu.Unlock()
	}
	return crowd, first
}

// TreatDisksAsSlow changes the servers that the test starts next. It must follow AllowCrowds, which undoes it.
func TreatDisksAsSlow() { maxInlineSyncTime = -1 }

// LoopHandOffs counts how often a new goroutine has taken over the crowd loop.
func (s *Server) LoopHandOffs() int {
	loop := s.crowdLoop.dispatcher
	loop.mu.Lock()
	defer loop.mu.Unlock()
	return loop.generation
}

// Unpolled counts the connections whose sockets are outside the runtime's poller.
func (s *Server) Unpolled() (n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.conns {
		c.handoffMu.Lock()
		if !canLeavePoller(c.nc) {
			n++
		}
		c.handoffMu.Unlock()
	}
	return n
}

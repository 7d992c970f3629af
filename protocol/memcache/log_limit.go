package memcache

import (
	"sync"
	"time"
)

// warningLimiter rate-limits warnings that peers can cause, to one per minute for each message and subject.
type warningLimiter struct {
	mu   sync.Mutex // guards last
	last map[string]time.Time
}

const (
	warningInterval = time.Minute
	maxWarningKeys  = 256 // the map is cleared at this size
)

// noSubject makes all warnings with the same message share one rate limit.
const noSubject = ""

// warnRateLimited logs a warning, unless it was logged within the last minute with the same subject.
func (s *Server) warnRateLimited(subject, msg string, args ...any) {
	if s.warnings.due(msg + "\x00" + subject) {
		s.log().Warn(msg, args...)
	}
}

// due reports whether the warning identified by key may be logged now. If so, it records the time.
func (n *warningLimiter) due(key string) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	now := time.Now()
	if last, ok := n.last[key]; ok && now.Sub(last) < warningInterval {
		return false
	}
	if n.last == nil || len(n.last) >= maxWarningKeys {
		n.last = make(map[string]time.Time)
	}
	n.last[key] = now
	return true
}

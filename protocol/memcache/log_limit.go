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
	key := msg + "\x00" + subject
	if s.warnings.allowNow(key) {
		s.log().Warn(msg, args...)
	}
}

// allowNow reports whether the warning identified by key may be logged now. If so, it records the time.
func (n *warningLimiter) allowNow(key string) bool {
	n.mu.Lock()
	defer n.mu.Unlock()

	now := time.Now()
	lastLogged, ok := n.last[key]
	if ok && now.Sub(lastLogged) < warningInterval {
		return false
	}

	// Start over when the map is full, so that peers cannot make it grow without limit.
	if n.last == nil || len(n.last) >= maxWarningKeys {
		n.last = make(map[string]time.Time)
	}
	n.last[key] = now
	return true
}

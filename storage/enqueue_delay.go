package storage

import (
	"errors"
	"fmt"
	"time"

	"qserver/internal/value"
)

// errNeverDue is wrapped by the error for a message that would expire before its delay ends. That error also wraps
// ErrBadOption.
var errNeverDue = errors.New("the job would expire before it is due")

// checkDelay refuses req if its delay reaches its expiry. The queue's defaults must have been applied to it. The copy
// of a stored message has DueMS instead, and passes, so that one such job cannot stop an import.
func (p *PutRequest) checkDelay(nowMS int64) error {
	if p.Delay <= 0 || p.Expire.IsZero() || p.isExistenceProbe(nowMS) {
		return nil
	}

	ttl := max(0, p.Expire.Sub(time.UnixMilli(nowMS)).Truncate(time.Millisecond))
	if p.Delay < ttl {
		return nil
	}

	// The producer's own TTL began when its request was parsed. Rounding hides the moments since then.
	const precision = 100 * time.Millisecond
	if p.Unset&UnsetExpire == 0 && ttl > 9*precision {
		ttl = min(ttl.Round(precision), p.Delay)
	}
	return fmt.Errorf("%w: %w", ErrBadOption, neverDueError(p.Delay, ttl, p.Unset))
}

// checkRecurringJobDelay is checkDelay for the future runs of a recurring job, which take their delay from their queue.
func (s *Store) checkRecurringJobDelay(recurring *RecurringJob) error {
	s.indexMu.Lock()
	defer s.indexMu.Unlock()

	rules := s.ix.RulesFor([]byte(recurring.Queue))
	if rules == nil {
		return nil
	}

	ttl, unset := recurring.TTL, UnsetDelay
	if ttl == 0 {
		ttl = rules.TTL
		unset |= UnsetExpire
	}
	if ttl == 0 || rules.Delay < ttl {
		return nil
	}
	return neverDueError(rules.Delay, ttl, unset)
}

// neverDueError names both times, and says which of them are the queue's settings.
func neverDueError(delay, ttl time.Duration, fromQueue Unset) error {
	owner := func(field Unset) string {
		if fromQueue&field != 0 {
			return "the queue's"
		}
		return "its"
	}
	return fmt.Errorf("%w: %s delay is %s, and %s ttl is %s", errNeverDue,
		owner(UnsetDelay), value.FormatDuration(delay), owner(UnsetExpire), value.FormatDuration(ttl))
}

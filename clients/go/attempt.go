package qserver

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"
)

// attempt is one run of a handler. A Route finds it in its context, and so can apply its kind's limits through any
// wrapper of the Router.
type attempt struct {
	limit *timeLimit  // nil in a Drain
	last  atomic.Bool // the job has reached its kind's MaxAttempts
}

type attemptKey struct{}

// outcome returns a handler's error, which it makes permanent if it is the failure of the last attempt.
func (a *attempt) outcome(err error) error {
	if err == nil || !a.last.Load() || RetryDelay(err) > 0 || wraps(err, ErrCannotWork) {
		return err
	}
	return lastError{err}
}

// lastError adds ErrPermanent to an error without changing its text.
type lastError struct{ failure error }

func (e lastError) Error() string   { return fmt.Sprint(e.failure) } // the failure may be a nil pointer
func (e lastError) Unwrap() []error { return []error{ErrPermanent, e.failure} }

// timeLimit is a context whose timeout can be replaced, which that of context.WithTimeout cannot. It takes only the
// values from its parent.
type timeLimit struct {
	context.Context
	start   time.Time
	expired context.Context
	expire  context.CancelFunc

	mu      sync.Mutex // guards the rest
	timeout time.Duration
	timer   *time.Timer // nil without a timeout
}

func newTimeLimit(parent context.Context) *timeLimit {
	limit := &timeLimit{Context: context.WithoutCancel(parent), start: time.Now()}
	limit.expired, limit.expire = context.WithCancel(context.Background())
	return limit
}

// set replaces the timeout, unless that has expired. It counts from the limit's creation, and 0 means none.
func (l *timeLimit) set(timeout time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.timer != nil && !l.timer.Stop() {
		return
	}

	l.timeout, l.timer = timeout, nil
	if timeout > 0 {
		l.timer = time.AfterFunc(timeout-time.Since(l.start), l.expire)
	}
}

func (l *timeLimit) current() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.timeout
}

func (l *timeLimit) Deadline() (time.Time, bool) {
	if timeout := l.current(); timeout > 0 {
		return l.start.Add(timeout), true
	}
	return time.Time{}, false
}

func (l *timeLimit) Done() <-chan struct{} { return l.expired.Done() }

func (l *timeLimit) Err() error {
	if l.expired.Err() != nil {
		return context.DeadlineExceeded
	}
	return nil
}

// AfterFunc saves a derived context the goroutine with which it would watch Done.
func (l *timeLimit) AfterFunc(f func()) (stop func() bool) { return context.AfterFunc(l.expired, f) }

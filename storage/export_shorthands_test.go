package storage

import (
	"time"

	"qserver/storage/queue"
)

// This file has the tests' shorthands for requests.

// Failure is the part of a queue.Report that Fail needs.
type Failure struct {
	Text  []byte
	Delay time.Duration
	How   queue.Retry
}

// Fail ends the picked delivery as failed.
func (sess *Session) Fail(name []byte, pick Pick, failure Failure) error {
	report := queue.Report{Cause: queue.CauseFailed, Retry: failure.How, Delay: failure.Delay, Error: failure.Text}
	return sess.End(name, pick, report)
}

// Requeue ends the picked delivery without counting an attempt.
func (sess *Session) Requeue(name []byte, pick Pick, delay time.Duration) error {
	return sess.End(name, pick, queue.Report{Cause: queue.CauseRequeued, Delay: delay})
}

// Purge is PurgeAll for one queue, which need not exist.
func (s *Store) Purge(name []byte) (int64, error) {
	return s.purge(func() []*queue.Queue {
		if q := s.existingQueueLocked(name); q != nil {
			return []*queue.Queue{q}
		}
		return nil
	})
}

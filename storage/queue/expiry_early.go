package queue

// A message whose TTL is not longer than its delay or retry backoff expires before it is due. That is usually a
// configuration mistake.

const (
	earlyReportEvery = 60_000 // ms: a queue is reported once per interval
	maxEarlyReports  = 100    // queues between two calls of TakeEarlyExpiries
)

// countExpiry records in the statistics that msg has expired at now (Unix ms). A message that expires before its delay
// ends points to a configuration mistake, so its queue is also listed for a warning (see TakeEarlyExpiries).
func (s *statistics) countExpiry(msg *Message, now int64) {
	q := msg.queue
	expiredBeforeDue := msg.Expire <= msg.Due
	if !expiredBeforeDue {
		q.consumers.LastExpired = now
		s.LastExpired = now
		return
	}

	// Report each queue at most once per interval.
	firstInInterval := q.consumers.LastExpiredEarly/earlyReportEvery != now/earlyReportEvery
	if firstInInterval && len(s.earlyExpiries) < maxEarlyReports {
		s.earlyExpiries = append(s.earlyExpiries, q)
	}

	// Count it for both the queue and the server.
	for _, activity := range [...]*Activity{&q.consumers.Activity, &s.Activity} {
		activity.ExpiredEarly++
		activity.LastExpiredEarly = now
	}
}

// EarlyExpiry names a queue whose messages expire before they are due.
type EarlyExpiry struct {
	Queue string
	Total int64 // since start
}

// TakeEarlyExpiries returns and clears the list of queues to report because a message expired before it was due.
func (ix *Index) TakeEarlyExpiries() (found []EarlyExpiry) {
	for _, q := range ix.stats.earlyExpiries {
		found = append(found, EarlyExpiry{Queue: q.Name, Total: q.consumers.ExpiredEarly})
	}

	ix.stats.earlyExpiries = nil
	return found
}

package storage

import "qserver/storage/queue"

// FailureGroup counts the handled failures of a queue that have the same job class and error. See Session.AckFailed.
type FailureGroup = queue.FailureGroup

// FailureGroups returns the groups of all queues that have had a failure in the last week, in no order. There are at
// most 512.
func (s *Store) FailureGroups() []FailureGroup {
	s.indexMu.Lock()
	defer s.indexMu.Unlock()

	now, _ := s.clock()
	return s.ix.FailureGroups(now)
}

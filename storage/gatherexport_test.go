package storage

// StopGathering makes every round of s start at once.
func StopGathering(s *Store) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.stopGatheringLocked()
}

// Gathering reports whether a round of s is waiting for its group.
func Gathering(s *Store) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.gather.waiting
}

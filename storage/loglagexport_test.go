package storage

import "sync"

// HoldCheckpoints keeps the tree where it is until resume is called.
func HoldCheckpoints(s *Store) (resume func()) {
	s.checkpointer.treeMu.Lock()
	return sync.OnceFunc(s.checkpointer.treeMu.Unlock)
}

// LogLag is how many bytes of the log a restart would replay, and whether the checkpointer's loop runs.
func LogLag(s *Store) (bytes int64, relieved bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ulog.Behind(s.tree.place), s.admission.lag.relieved.Load()
}

// WakeAdmission wakes those who wait for room, as a checkpoint does.
func WakeAdmission(s *Store) { s.admission.wake() }

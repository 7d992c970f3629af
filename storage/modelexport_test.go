package storage

import (
	"errors"
)

// LimitGroups sets the memory for message groups that have neither slots nor messages in memory.
func LimitGroups(s *Store, bytes int64) {
	s.lockIndex()
	defer s.unlockIndex()
	s.ix.LimitGroups(bytes)
}

// CheckpointAround is checkpointer.advance with a pause. It checkpoints all but the last `behind` records, and calls during when the
// tree has them and the index does not know that yet.
func CheckpointAround(s *Store, behind uint64, during func() error) error {
	c := s.checkpointer
	c.treeMu.Lock()
	defer c.treeMu.Unlock()
	end := s.applied.Load()
	c.mu.Lock()
	skip, _ := c.ix.BeginCheckpoint(c.file.Base().NextID)
	moves := c.ix.TakeLaneMoves(laneMovesBatch)
	c.mu.Unlock()
	if err := errors.Join(c.Sync(), c.file.Advance(end-min(end, behind), skip, moves)); err != nil {
		return err
	}
	defer c.advanced(moves)
	return during()
}

// CheckIndex recounts the structures of the index.
func CheckIndex(s *Store) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ix.Check()
}

// ResumeActionsNow continues the running actions from their stored progress, without waiting for their rate limit.
func ResumeActionsNow(s *Store) { s.resumeActions() }

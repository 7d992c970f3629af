package storage

// BatchID returns the ID of the unfinished batch with this name, for MessageFilter.BatchID.
func (s *Store) BatchID(name BatchName) (id uint64, ok bool) {
	s.indexMu.Lock()
	defer s.indexMu.Unlock()

	if batch := s.ix.Batch(name); batch != nil {
		return batch.ID, true
	}
	return 0, false
}

// BatchNameOf returns the name for a Message.BatchID. ok is false if that batch has finished or was deleted.
func (s *Store) BatchNameOf(id uint64) (name BatchName, ok bool) {
	s.indexMu.Lock()
	defer s.indexMu.Unlock()

	if batch := s.ix.BatchByID(id); batch != nil {
		return batch.BatchName, true
	}
	return BatchName{}, false
}

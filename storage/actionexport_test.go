package storage

// StepAction makes a running action handle up to n more messages. Its goroutine must be waiting for its rate limit.
func StepAction(s *Store, id string, n int) (done bool, err error) {
	s.mu.Lock()
	r := s.actions.running[id]
	s.mu.Unlock()
	if r == nil {
		return true, nil
	}
	_, _, done, err = s.ownSession().moveSome(r.mv, r.At, n)
	return done, err
}

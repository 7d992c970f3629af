package memcache

// This file keeps names that release ae20f92 exported.

// CloseUsers closes the connections of the users for whom gone is true, and returns their number.
//
// Deprecated: Use [Server.RenewUsers].
func (s *Server) CloseUsers(gone func(user string) bool) int {
	s.mu.Lock()
	defer s.mu.Unlock()

	closed := 0
	for c := range s.conns {
		loggedIn := c.user.Name != ""
		if loggedIn && gone(c.user.Name) {
			c.forceClose()
			closed++
		}
	}
	return closed
}

package server

import "qserver/replication/peerdial"

// Dialer lets a test replace DNS and the network before Run.
func (s *Server) Dialer() *peerdial.Dialer { return &s.dialer }

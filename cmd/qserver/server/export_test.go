package server

import "qserver/internal/peerdial"

// Dialer lets a test replace DNS and the network before Run.
func (s *Server) Dialer() *peerdial.Dialer { return &s.dialer }

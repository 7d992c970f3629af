package server

import "qserver/replication/peerdial"

// Dialer lets a test replace DNS and the network before Run.
func (s *Server) Dialer() *peerdial.Dialer { return &s.dialer }

// TreatClientsAsRemote makes the HTTP port take loopback for another machine. Call it before Run.
func (s *Server) TreatClientsAsRemote() { s.onThisMachine = func(string) bool { return false } }

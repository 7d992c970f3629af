package server

import "strings"

// Startup describes what a server that is not ready yet is doing. waitsForMaster is true for a new slave that needs its
// first snapshot, which takes indefinitely long while the master is down.
func (s *Server) Startup() (status string, waitsForMaster bool) {
	if latest := s.latestInstance.Load(); latest != nil {
		status = latest.recovery.text()
	}

	waitsForMaster = strings.Contains(status, "first copy from the master") // as worded by reportSnapshotProgress
	return status, waitsForMaster
}

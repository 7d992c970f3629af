package server

import (
	"errors"

	"qserver/cmd/qserver/cli"
	"qserver/storage/restores"
)

// guardRestores implements -guard-restores and -abandon-restores. It must run before the data directory is created.
func (s *Server) guardRestores() error {
	err := restores.Abandon(s.dataDir, s.config.AbandonRestores)
	if err == nil && s.config.GuardRestores {
		err = restores.CheckCurrent(s.dataDir)
	}
	// A cluster's node may start empty, because it can copy the data of the others.
	if err == nil && s.expectedRestore() > 0 && len(s.config.Cluster) == 0 {
		err = restores.CheckFilled(s.dataDir)
	}

	if errors.Is(err, restores.ErrNotCurrent) {
		return cli.WithCode(cli.ExitConfig, err)
	}
	if err != nil {
		return s.openError(err)
	}
	return nil
}

// expectedRestore returns the number of the restore whose data the server must serve, or 0 if it may start empty.
func (s *Server) expectedRestore() int {
	if !s.config.GuardRestores {
		return 0
	}
	return restores.Number(s.dataDir)
}

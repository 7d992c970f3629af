package server

import (
	"context"
	"slices"
	"time"
)

// configCheckInterval is how often the server looks for changes in its configuration file. Nothing else reads the file,
// so that a file system that hangs can neither make the node look unreachable nor block a reload.
const configCheckInterval = 2 * time.Second

// runtimeFlags are changed on a running server, by qserver cluster, promote and follow. The file only catches up.
var runtimeFlags = []string{"cluster", "mhost", "mport"}

// watchConfigFile keeps pendingSettings up to date until ctx ends.
func (s *Server) watchConfigFile(ctx context.Context) {
	if s.config.File == "" {
		return
	}

	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(configCheckInterval):
			s.checkConfigFile()
		}
	}
}

// checkConfigFile records which settings a restart would change. An unreadable or invalid file has none, because the
// server would not start with it.
func (s *Server) checkConfigFile() {
	names, _ := s.config.ChangedFlags()
	names = slices.DeleteFunc(names, func(name string) bool { return slices.Contains(runtimeFlags, name) })
	s.pending.Store(&names)
}

// pendingSettings returns the flags whose new values await a restart. It does not block.
func (s *Server) pendingSettings() []string {
	if names := s.pending.Load(); names != nil {
		return *names
	}
	return nil
}

package server

import (
	"os"

	"qserver/admin/history"
	"qserver/storage/datadir"
)

// hasData reports whether a server has used the data directory before.
func (s *Server) hasData() bool {
	_, err := os.Stat(datadir.TreePath(s.dataDir))
	return err == nil
}

// markRestart marks a restart of this server on the dashboard's charts.
func (s *instance) markRestart() { s.web.MarkEvent(history.Restart, s.nameOnCharts()) }

// markElection marks on the dashboard's charts that this server has become the leader or master.
func (s *instance) markElection() { s.web.MarkEvent(history.Election, s.nameOnCharts()) }

// nameOnCharts returns the name that identifies this server on the dashboard's charts.
func (s *instance) nameOnCharts() string {
	if s.cluster != nil {
		return s.config.ClusterListen
	}

	host, _ := os.Hostname() // the name is optional
	return host
}

package admin

import (
	"context"
	"net/http"
	"path/filepath"
	"time"

	"qserver/admin/history"
	"qserver/admin/journal"
	"qserver/admin/routes"
	"qserver/storage/datadir"
)

// shareJournals starts to share the audit log, the charts' marks and events, the time of the last backup, and logouts
// with the other servers. Each goes into a journal, a list of entries that the store replicates. Sharing lasts until
// ctx ends.
//
// It modifies backend, which must have a history and must not be visible to requests yet.
func (s *Server) shareJournals(ctx context.Context, backend *attached) {
	backend.journals = journal.NewGroup(backend.Store)
	backend.audit.Share(backend.journals.Audit)
	backend.history.Share(backend.journals)

	lastBackupPath := filepath.Join(s.DataDir, datadir.LastBackupName)
	lastBackup, err := openBackupRecord(backend.journals.Backups, lastBackupPath)
	if err != nil {
		s.log.Warn("cannot read the time of the last backup: an earlier one or none may be shown", "error", err)
	}
	backend.lastBackup = lastBackup

	sharedLogouts := &logouts{Journal: backend.journals.Logouts}
	s.sessions.logouts.Store(sharedLogouts)

	backend.sharing.Go(func() {
		defer s.sessions.logouts.CompareAndSwap(sharedLogouts, nil)
		s.exchangeJournals(ctx, backend)
	})
}

// exchangeJournals sends this server's pending entries and picks up the others' logouts and audit entries, every second
// until ctx ends.
func (s *Server) exchangeJournals(ctx context.Context, backend *attached) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(time.Second):
		}

		s.sessions.syncLogoutsWithJournal()
		backend.journals.Publish(ctx, s.leaderProxy)
		backend.audit.Sync()
	}
}

// leaderProxy returns a proxy to the cluster's leader, or nil if this server leads or belongs to no cluster.
func (s *Server) leaderProxy() http.Handler {
	if s.Cluster == nil {
		return nil
	}
	return s.Cluster.Leader()
}

// tryServeJournal serves a cluster node's request if it forwards a journal entry, and reports whether it did.
func (s *Server) tryServeJournal(w http.ResponseWriter, r *http.Request) bool {
	backend := s.attached.Load()
	if backend == nil || backend.journals == nil {
		return false
	}

	route := routes.Find(r.Method, r.URL)
	if route.Handler != routes.Journal {
		return false
	}

	backend.journals.ServeHTTP(w, r)
	return true
}

// MarkEvent shows a restart or an election of the named server on the charts. It never blocks, and does nothing before
// Attach.
func (s *Server) MarkEvent(kind history.EventKind, server string) {
	if backend := s.attached.Load(); backend != nil && backend.history != nil {
		backend.history.AddEvent(kind, server)
	}
}

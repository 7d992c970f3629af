package server

import (
	"context"
	"slices"
	"time"

	"qserver/access/revisions"
	"qserver/replication/cluster"
)

// The leader's users decide, so an outdated node must not lead with its own. Where auth files have revisions, each node
// therefore uses the newest that any node has, and keeps it in memory until its own file catches up.

const newerUsersInterval = time.Second

// watchNewerUsers calls adoptNewerUsers until ctx ends.
func (s *Server) watchNewerUsers(ctx context.Context) {
	if s.config.AuthFile == "" || len(s.config.Cluster) == 0 {
		return
	}

	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(newerUsersInterval):
		}

		if latest := s.latestInstance.Load(); latest != nil && latest.cluster != nil {
			s.adoptNewerUsers(ctx, latest.cluster)
		}
	}
}

// adoptNewerUsers replaces this node's users if another node has newer ones. Without revisions, it sends no request.
func (s *Server) adoptNewerUsers(ctx context.Context, node *cluster.Node) {
	_, own := s.usersInUse()
	if own == nil {
		return
	}

	for _, text := range node.NewerUsers(ctx, own) {
		s.adoptUsers(own, text)
	}
}

// adoptUsers puts another node's auth file into use, unless the users no longer have the history that it supersedes.
func (s *Server) adoptUsers(superseded revisions.History, text []byte) {
	s.reloading.Lock()
	defer s.reloading.Unlock()

	if _, own := s.usersInUse(); !slices.Equal(own, superseded) || s.stopped.Load() {
		return
	}

	s.log.Info("another node has newer users than the auth file; using those")
	if err := s.loadAccounts(text); err != nil {
		return // it is logged
	}

	if history := revisions.Of(text); !s.isOutdated(history) {
		s.acceptUsersRevision(history)
	}
	s.updateShared()
}

// usersNewerThan returns the auth file in use if it supersedes the one with another node's history, and otherwise nil.
// If each has a change that the other lacks, the one that this node has refused to reload is the outdated one.
func (s *Server) usersNewerThan(theirs revisions.History) []byte {
	text, own := s.usersInUse()
	now := time.Now()
	if !theirs.Lacks(own, now) {
		return nil
	}

	refused := s.usersRevision.refused.Load()
	hasRefusedTheirs := refused != nil && slices.Equal(*refused, theirs)
	if own.Lacks(theirs, now) && !hasRefusedTheirs {
		return nil
	}
	return text
}

// usersInUse returns the auth file that is in use, and its revisions. Either is nil if there is none.
func (s *Server) usersInUse() ([]byte, revisions.History) {
	if s.credentials.accounts == nil {
		return nil, nil
	}

	text := s.credentials.accounts.Text()
	return text, revisions.Of(text)
}

package server

import (
	"errors"
	"io/fs"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"qserver/access/revisions"
	"qserver/internal/textfile"
	"qserver/storage/datadir"
)

// usersRevisionFile keeps usersRevision.accepted across restarts.
const usersRevisionFile = "users-revision"

var errOutdatedUsers = errors.New("the users are from an outdated secrets.yaml, which may restore a revoked password")

const outdatedUsersAdvice = "run qserver init in the current setup directory, and apply its secrets.yaml; " +
	"if that directory is lost, see docs/init.md#if-a-pod-reports-outdated-secrets"

// usersRevision is the newest revision of an auth file from qserver init -kubernetes that the server has used. Other
// auth files have none.
type usersRevision struct {
	accepted atomic.Pointer[revisions.History] // nil if there is none
	refused  atomic.Pointer[revisions.History] // of the last file that was too outdated to reload, or nil
	mayWrite atomic.Bool                       // the server has locked its data directory
	writing  sync.Mutex                        // held while usersRevisionFile is written
}

// readHistory returns the revisions in a file. It returns nil for a file that is missing, or not regular.
func readHistory(path string) (revisions.History, error) {
	content, err := rereadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return revisions.Of(textfile.DecodeLines(content)), err
}

// checkUsersAtStartup reports outdated users as a failed reload. They are used until another node supplies newer ones,
// because to exit would stop the jobs.
func (s *Server) checkUsersAtStartup() {
	history := s.credentials.startupHistory
	if history == nil {
		return
	}

	accepted := s.savedUsersRevision()
	if history.Lacks(accepted, time.Now()) {
		s.log.Error("using outdated accounts", "error", errOutdatedUsers, "advice", outdatedUsersAdvice)
		s.reloadErr.Store(&errOutdatedUsers)
		history = accepted
	}
	s.usersRevision.accepted.Store(&history)
}

// checkUsersForReload returns the revisions in the content of an auth file, or errOutdatedUsers.
func (s *Server) checkUsersForReload(users []byte) (revisions.History, error) {
	history := revisions.Of(textfile.DecodeLines(users))
	if s.isOutdated(history) {
		s.usersRevision.refused.Store(&history)
		s.log.Error(usersNotReloaded, "error", errOutdatedUsers, "advice", outdatedUsersAdvice)
		return nil, errOutdatedUsers
	}
	return history, nil
}

// isOutdated reports whether an auth file with this history may lack a change that the server has accepted.
func (s *Server) isOutdated(history revisions.History) bool {
	accepted := s.usersRevision.accepted.Load()
	return accepted != nil && history.Lacks(*accepted, time.Now())
}

// acceptUsersRevision records that the server uses the auth file with this history, which may be nil.
func (s *Server) acceptUsersRevision(history revisions.History) {
	if history != nil {
		s.usersRevision.accepted.Store(&history)
		s.saveUsersRevision()
	}
}

// usersRevisionPath returns the path of usersRevisionFile. With -guard-restores it is beside the data directory, because
// each restore starts a new one.
func (s *Server) usersRevisionPath() string {
	if s.config.GuardRestores {
		return filepath.Join(filepath.Dir(s.dataDir), usersRevisionFile)
	}
	return filepath.Join(s.dataDir, usersRevisionFile)
}

// savedUsersRevision returns the content of usersRevisionFile, or nil if that is missing or unreadable.
func (s *Server) savedUsersRevision() revisions.History {
	history, err := readHistory(s.usersRevisionPath())
	if err != nil {
		s.log.Warn("cannot check whether the users are outdated", "error", err)
	}
	return history
}

// saveUsersRevision brings usersRevisionFile up to date. A failure is only logged, so that a full disk cannot prevent
// the revocation of a password.
func (s *Server) saveUsersRevision() {
	s.usersRevision.writing.Lock()
	defer s.usersRevision.writing.Unlock()

	accepted := s.usersRevision.accepted.Load()
	if accepted == nil || !s.usersRevision.mayWrite.Load() || slices.Equal(*accepted, s.savedUsersRevision()) {
		return
	}

	if err := datadir.WriteFile(s.usersRevisionPath(), accepted.Stamp(nil)); err != nil {
		s.log.Error("cannot save the revision of the users; a restart may not notice outdated ones", "error", err)
	}
}

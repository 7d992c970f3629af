package server

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"

	"qserver/internal/apitypes"
	"qserver/replication/cluster"
)

// publicReloadFailure returns the error of the last Reload, if any, in a form that is safe to show to all users. It
// hides syntax errors, which can quote files that they may not read.
func (s *Server) publicReloadFailure() error {
	err := s.reloadFailure()
	if err == nil {
		return nil
	}

	if errors.Is(err, errOutdatedUsers) {
		return errOutdatedUsers
	}
	if unreadable, ok := errors.AsType[*fs.PathError](err); ok {
		return unreadable
	}
	return errors.New("a file is invalid, and the server's log names it")
}

// reloadProblems returns a problem for this server and for each of the followers, if its last reload failed.
func (s *instance) reloadProblems(followers []cluster.MemberStatus) (problems []apitypes.Problem) {
	if err := s.publicReloadFailure(); err != nil {
		problems = append(problems, reloadProblem(s.config.ClusterListen, err.Error()))
	}

	for _, follower := range followers {
		if follower.ReloadError != "" {
			problems = append(problems, reloadProblem(follower.Address, follower.ReloadError))
		}
	}
	return problems
}

// reloadProblem describes a failed reload. node is empty outside a cluster.
func reloadProblem(node, reason string) apitypes.Problem {
	name := cmp.Or(node, "this server")
	text := fmt.Sprintf("the last reload of %s failed, so its previous users or certificates still apply: %s",
		name, reason)
	advice := "fix the file; a server with -auto-reload=off then needs a reload"

	if reason == errOutdatedUsers.Error() { // a follower sends only the text
		text = fmt.Sprintf("on %s, %s: apply the current one", name, reason)
		advice = outdatedUsersAdvice
	}

	return apitypes.Problem{
		Kind:   apitypes.ProblemReload,
		Level:  apitypes.LevelWarn,
		Server: node,
		Text:   text,
		Advice: advice,
	}
}

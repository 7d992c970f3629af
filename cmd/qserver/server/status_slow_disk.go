package server

import (
	"cmp"
	"time"

	"qserver/cmd/qserver/wording"
	"qserver/internal/apitypes"
	"qserver/replication/cluster"
)

// slowSync returns about how long an fsync takes if this server's disk is slow, and otherwise 0.
func (s *instance) slowSync() time.Duration {
	store := s.replica.currentStore()
	switch {
	case store == nil:
		return 0
	case s.cluster != nil: // commits wait for the Raft log, not for the store
		return s.cluster.SlowSync()
	}
	return store.SlowSync()
}

// slowDiskProblems returns a problem for this server, and for each of the followers, if its disk is slow.
func (s *instance) slowDiskProblems(followers []cluster.MemberStatus) (problems []apitypes.Problem) {
	if took := s.slowSync(); took > 0 {
		problems = append(problems, slowDiskProblem(s.config.ClusterListen, took.Milliseconds()))
	}

	for _, follower := range followers {
		if follower.SlowSyncMS > 0 {
			problems = append(problems, slowDiskProblem(follower.Address, follower.SlowSyncMS))
		}
	}
	return problems
}

// slowDiskProblem describes a slow disk. node is empty outside a cluster.
func slowDiskProblem(node string, syncMS int64) apitypes.Problem {
	return apitypes.Problem{
		Kind:   apitypes.ProblemSlowDisk,
		Level:  apitypes.LevelWarn,
		Server: node,
		Text:   wording.SlowDisk(cmp.Or(node, "this server"), syncMS),
		Advice: wording.SlowDiskAdvice,
	}
}

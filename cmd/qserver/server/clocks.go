package server

import (
	"maps"
	"slices"
	"time"

	"qserver/internal/apitypes"
)

// clockOffsets returns how far other servers' clocks are ahead of this one's. It covers this server's slaves and, if it
// leads a cluster, the voters.
func (s *instance) clockOffsets() map[string]time.Duration {
	offsets := s.replica.master.ClockOffsets()
	if s.cluster != nil && s.cluster.Leads() {
		maps.Copy(offsets, s.cluster.ClockOffsets())
	}

	ahead := make(map[string]time.Duration)
	for server, offset := range offsets {
		ahead[server] = offset.Ahead
	}
	return ahead
}

// clockProblems returns a problem for each slave or cluster node whose clock is wrong, sorted by server.
func (s *instance) clockProblems() (problems []apitypes.Problem) {
	textByServer := make(map[string]string)
	if s.cluster != nil {
		textByServer = s.cluster.WrongClocks()
	}

	for name, offset := range s.replica.master.ClockOffsets() {
		if offset.Wrong() {
			textByServer[name] = offset.Describe("slave "+name, "its master")
		}
	}

	for _, server := range slices.Sorted(maps.Keys(textByServer)) {
		problems = append(problems, apitypes.Problem{
			Kind:   apitypes.ProblemClock,
			Level:  apitypes.LevelWarn,
			Server: server,
			Text:   textByServer[server],
		})
	}
	return problems
}

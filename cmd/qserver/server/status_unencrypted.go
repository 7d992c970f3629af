package server

import (
	"strings"

	"qserver/internal/apitypes"
)

// unencryptedProblems returns a problem for each 1.9 server that shares the secret, and is exchanging jobs with this
// one in plaintext.
func (s *instance) unencryptedProblems() (problems []apitypes.Problem) {
	report := func(role, server string) {
		problems = append(problems, apitypes.Problem{
			Kind:   apitypes.ProblemUnencrypted,
			Level:  apitypes.LevelWarn,
			Server: server,
			Text:   "traffic with " + role + " " + server + " is not encrypted, because it runs an older release",
		})
	}

	if slave := s.replica.currentSlave(); slave != nil {
		if address := slave.PlainMaster(); address != "" {
			report("the master", address)
		}
	}
	for _, sid := range s.replica.master.PlainSlaves() {
		report("slave", sid)
	}
	for _, via := range s.memcached.PlainForwarders() {
		address, _, _ := strings.Cut(via, "/") // "ADDRESS/START-TIME"
		report("the follower", address)
	}
	return problems
}

package api

import (
	"strings"
	"testing"

	"qserver/internal/apitypes"
)

func TestEveryQueueProblemHasACommand(t *testing.T) {
	for _, kind := range kindsOfProblems {
		p := apitypes.Problem{Kind: kind}
		new(Handler).addAdvice(&p, "mail*")
		if p.Advice == "" || len(strings.Fields(p.Command)) != 3 || strings.Contains(p.Command, "resume") { // that would mean the pattern
			t.Errorf("%s of mail*: got advice %q and command %q, want advice and a command of three words other than resume", kind, p.Advice, p.Command)
		}
	}
}

// Some memcached libraries send a TTL with every job, which more workers would not cure.
func TestAdviceOnExpiredJobsNamesTheFlagThatIgnoresTTLs(t *testing.T) {
	for _, kind := range []string{apitypes.ProblemExpired, apitypes.ProblemExpiredEarly} {
		p := apitypes.Problem{Kind: kind}
		new(Handler).addAdvice(&p, "mail")
		if !strings.Contains(p.Advice, "-ttl off") {
			t.Errorf("%s: got the advice %q, want it to name -ttl off", kind, p.Advice)
		}
	}
}

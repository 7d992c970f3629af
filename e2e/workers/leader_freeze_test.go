//go:build e2e

package workers

import (
	"testing"
	"time"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

// TestLeaderFrozenUnderAllPackages repeats the scenario "leader: frozen" on the production set-up, with one SIGSTOP for
// all languages. It logs how long after the election each program resumes.
func TestLeaderFrozenUnderAllPackages(t *testing.T) {
	testmode.NeedFull(t)
	prod := harness.StartProduction(t, "-drain", "0s")
	applications := startClusterApplications(t, prod.Nodes, onClients)
	awaitLeaderOfAll(applications, 0)

	leader, followers := prod.Leader(), prod.Followers()
	before := elections(followers...)
	leader.Suspend()
	frozenAt := time.Now()
	for ; elections(followers...) == before; time.Sleep(5 * time.Millisecond) {
		if time.Since(frozenAt) > waitLimit {
			t.Fatal("the followers elected no leader")
		}
	}
	t.Logf("the election ended %v after the freeze", time.Since(frozenAt).Round(time.Millisecond))

	logResumptions(t, applications)
	leader.Resume()
	finishClusterApplications(applications)
}

// logResumptions waits for progress of each producer and worker, which must come well before their timeout.
func logResumptions(t *testing.T, applications []*clusterApplication) {
	start := time.Now()
	waiting := map[string]func() bool{}
	for _, a := range applications {
		output, jobs := len(a.stream.producer.Output()), len(a.logged("start "))
		waiting[a.subject.name+" producer"] = func() bool {
			return producerResponse.MatchString(a.stream.producer.Output()[output:])
		}
		waiting[a.subject.name+" worker"] = func() bool { return len(a.logged("start ")) > jobs }
	}

	for ; len(waiting) > 0 && time.Since(start) < beforeTimeout; time.Sleep(20 * time.Millisecond) {
		for program, resumed := range waiting {
			if resumed() {
				t.Logf("the %s resumed %v after the election", program, time.Since(start).Round(time.Millisecond))
				delete(waiting, program)
			}
		}
	}
	for program := range waiting {
		t.Errorf("the %s has not resumed %v after the election", program, beforeTimeout)
	}
}

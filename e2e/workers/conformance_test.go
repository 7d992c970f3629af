//go:build e2e

package workers

import (
	"slices"
	"strings"
	"testing"

	"qserver/internal/testsupport/harness"
	"qserver/internal/testsupport/testmode"
)

// scenario is a row of the conformance table.
type scenario struct {
	name  string
	run   func(*trial)
	needs feature            // skipped, with the subject's reason, if the subject lacks it
	only  func(subject) bool // nil for all subjects
	basic bool               // CI runs it with every version of a framework, and not only with the main one
}

func isFramework(s subject) bool { return s.framework }
func isLanguage(s subject) bool  { return !s.framework }

var scenarios = slices.Concat([]scenario{
	{name: "ack after the job", run: (*trial).ackAfterJob, basic: true},
	{name: "failure reasons", run: (*trial).failureReasons, basic: true},
	{name: "failing jobs", run: (*trial).failingJobs},
	{name: "exit in a job", run: (*trial).exitInJob, needs: exitReason},
	{name: "undecodable body", run: (*trial).undecodableBody, only: isFramework},
	{name: "longer than the lease", run: (*trial).longerThanLease, needs: leaseExtension, basic: true},
	{name: "timeout", run: (*trial).hangingJob, needs: jobTimeout},
	{name: "queue backoff", run: (*trial).backoffOfQueue, needs: queueBackoff},
	{name: "backoff option", run: (*trial).backoffOfWorker, needs: backoffOption},
	{name: "default backoff and job details", run: (*trial).retryDetails, only: isLanguage},
	{name: "concurrency", run: (*trial).concurrentJobs, needs: concurrency},
	{name: "queue order", run: (*trial).orderedQueues, needs: queueOrder},

	{name: "ack: one round trip per job", run: (*trial).roundTripsInBacklog, needs: oneRoundTrip},
	{name: "ack: refused", run: (*trial).refusedAck},
	{name: "ack: SIGTERM before the next job", run: (*trial).stopBehindAck},
	{name: "ack: empty queue", run: (*trial).ackInEmptyQueue},
	{name: "ack: hurried", run: (*trial).hurriedAck, only: hurriesAcks},

	{name: "SIGTERM in a job", run: func(c *trial) { c.stopInJob(false) }, basic: true},
	{name: "SIGTERM to the group", run: func(c *trial) { c.stopInJob(true) }, needs: groupSignal},
	{name: "SIGTERM in a get", run: (*trial).stopInGet},
	{name: "SIGKILL", run: (*trial).killInJob},
	{name: "crash beside other jobs", run: (*trial).crashBesideOtherJobs, needs: concurrency, only: isLanguage},
	{name: "part: a job signals itself", run: (*trial).signalInJob, only: runsTransport},

	{name: "restart", run: (*trial).serverRestart, only: runsTransport},
	{name: "no leader", run: (*trial).noLeader, only: runsTransport},
	{name: "silent node", run: (*trial).silentNode, only: runsTransport},
	{name: "cluster", run: (*trial).rollingRestartAndCrash, only: runsTransport},
	{name: "broken TLS", run: (*trial).brokenTLS, only: runsTransport},
	{name: "wrong credentials", run: (*trial).wrongCredentials, only: func(s subject) bool {
		return !s.framework || strings.HasPrefix(s.name, "laravel") && runsTransport(s)
	}},
	{name: "wrong server", run: (*trial).wrongServer, only: isLanguage},
	{name: "no key options", run: (*trial).noKeyOptions, only: isLanguage},
	{name: "wrong certificate", run: (*trial).wrongCertificate, only: isLanguage},

	{name: "leader: found and followed", run: (*trial).followLeader, only: runsTransport},
	{name: "leader: nowhere to move", run: (*trial).nowhereToMove, only: isLanguage},
	{name: "leader: single address", run: (*trial).singleAddress, only: isLanguage},

	{name: "repeated enqueue", run: (*trial).repeatedEnqueue},
	{name: "unknown outcome", run: (*trial).unknownOutcome, only: isLanguage},
	{name: "refused enqueue", run: (*trial).refusedEnqueue},
	{name: "bulk enqueue", run: (*trial).pipelinedBulk, needs: bulkEnqueue},
	{name: "enqueue options", run: (*trial).optionsOfEnqueue, only: isLanguage},
	{name: "bodies and queue names", run: (*trial).anyBody, basic: true},
	{name: "other languages", run: (*trial).otherLanguages, only: isLanguage},

	{name: "limited group", run: (*trial).limitedGroup, basic: true},
	{name: "bulk order in an outage", run: (*trial).bulkOrderInOutage, only: isLanguage},
	{name: "bulk order in a full queue", run: (*trial).bulkOrderInFullQueue, only: isLanguage},
	{name: "retry in an ordered queue", run: (*trial).retryInOrderedQueue, only: func(s subject) bool {
		return s.framework && !strings.HasPrefix(s.name, "laravel")
	}},
	{name: "group names", run: (*trial).groupNames, only: isLanguage},
	{name: "group options", run: (*trial).groupOptions, only: isLanguage},
	{name: "groups on an old server", run: (*trial).groupsOnOldServer, only: runsTransport},
	{name: "job keys", run: (*trial).jobKeys, only: isLanguage},
	{name: "repeated keyed calls", run: (*trial).repeatedKeyedCalls, only: isLanguage},

	{name: "prefixed worker", run: (*trial).prefixedWorker, only: runsTransport},
	{name: "prefixed names", run: (*trial).prefixedNames, only: isLanguage},
}, partScenarios(), serverScenarios())

func TestConformance(t *testing.T) {
	t.Parallel()
	for _, s := range subjects {
		t.Run(s.name, func(t *testing.T) {
			if testmode.Matrix() && !s.repeats() {
				t.Skip("not applicable: none of its scenarios is a repetition")
			}
			t.Parallel()
			var encoder *jobEncoder
			if s.framework {
				encoder = newJobEncoder(t, s)
			}
			for _, row := range scenarios {
				if row.only != nil && !row.only(s) {
					continue
				}
				t.Run(row.name, func(t *testing.T) {
					testmode.Divide(t, s.repeats() && !row.basic)
					row.test(t, s, encoder)
				})
			}
		})
	}
}

// runsTransport reports whether a subject runs the scenarios of outages and TLS. A framework leaves those to its language's
// client, so one environment is enough.
func runsTransport(s subject) bool { return !s.repeats() }

func (row scenario) test(t *testing.T, s subject, encoder *jobEncoder) {
	if reason, ok := s.lacks[row.needs]; ok {
		t.Skipf("%s lacks %s: %s", s.name, row.needs, reason)
	}
	t.Parallel()
	harness.RetryIfStarved(t, func(scale int) *harness.Miss {
		c := newTrial(t, s)
		c.encoder, c.margin = encoder, scale
		row.run(c)
		return c.missed
	})
}

func (c *trial) has(f feature) bool { return c.subject.lacks[f] == "" }

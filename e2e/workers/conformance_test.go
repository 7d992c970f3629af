//go:build e2e

package workers

import (
	"slices"
	"testing"
	"time"

	"qserver/e2e/support/testmode"
)

// scenario is a row of the conformance table.
type scenario struct {
	name  string
	run   func(*trial)
	needs feature // skipped, with the subject's reason, if the subject lacks it

	// CI runs the row for the subjects in ci, and a full run for those in release too. A framework belongs in either only if
	// its adapter has code of its own for the behavior.
	ci, release subjectSet
}

var scenarios = slices.Concat([]scenario{
	// The basic scenarios.
	{name: "ack after the job", run: (*trial).ackAfterJob, ci: onAll},
	{name: "failure reasons", run: (*trial).failureReasons, ci: onAll},
	{name: "longer than the lease", run: (*trial).longerThanLease, needs: leaseExtension, ci: onAll},
	{name: "SIGTERM in a job", run: func(c *trial) { c.stopInJob(false) }, ci: onAll},
	{name: "bodies and queue names", run: (*trial).anyBody, ci: onAll},
	{name: "limited group", run: (*trial).limitedGroup, ci: onAll},

	{name: "failing jobs", run: (*trial).failingJobs, ci: onAll},
	{name: "outcomes and start line", run: (*trial).outcomes, ci: onLanguages},
	{name: "later in a group and a batch", run: (*trial).laterInGroupAndBatch, release: onLanguages},
	{name: "exit in a job", run: (*trial).exitInJob, needs: exitReason, ci: onAll},
	{name: "undecodable body", run: (*trial).undecodableBody, ci: onFrameworks},
	{name: "timeout", run: (*trial).hangingJob, needs: jobTimeout, ci: onAll},
	{name: "queue backoff", run: (*trial).backoffOfQueue, needs: queueBackoff, ci: onAll},
	{name: "backoff option", run: (*trial).backoffOfWorker, needs: backoffOption, ci: onLanguages | onSymfony, release: onFrameworks},
	{name: "default backoff and job details", run: (*trial).retryDetails, ci: onLanguages},
	{name: "last attempt and enqueue time", run: (*trial).lastAttempt, ci: onLanguages},
	{name: "concurrency", run: (*trial).concurrentJobs, needs: concurrency, ci: onLanguages | onCelery, release: onRails},
	{name: "queue order", run: (*trial).orderedQueues, needs: queueOrder, ci: onLanguages | onOwnLoops},

	{name: "ack: one round trip per job", run: (*trial).roundTripsInBacklog, needs: oneRoundTrip, ci: onLanguages, release: onCelery | onRails},
	{name: "ack: refused", run: (*trial).refusedAck, ci: onLanguages, release: onOwnLoops},
	{name: "ack: SIGTERM before the next job", run: (*trial).stopBehindAck, ci: onLanguages, release: onOwnLoops},
	{name: "ack: empty queue", run: (*trial).ackInEmptyQueue, ci: onLanguages, release: onCelery | onLaravel},
	{name: "ack: hurried", run: (*trial).hurriedAck, ci: onGo | onNode},

	{name: "SIGTERM to the group", run: func(c *trial) { c.stopInJob(true) }, needs: groupSignal, ci: onLanguages, release: onOwnLoops},
	{name: "SIGTERM in a get", run: (*trial).stopInGet, ci: onLanguages | onOwnLoops},
	{name: "shutdown: deadline", run: func(c *trial) { c.shutdownDeadline("raise", 0) }, ci: onLanguages},
	{name: "shutdown: second signal", run: (*trial).secondSignal, ci: onLanguages},
	{name: "shutdown: canceled member", run: func(c *trial) { c.shutdownOfCanceledMember("raise", 600) }, ci: onLanguages},
	{name: "shutdown: abandoned job", run: func(c *trial) { c.shutdownDeadline("ignore", 5900*time.Millisecond) }, ci: onNode, release: onLanguages},
	{name: "shutdown: abandoned member", run: func(c *trial) { c.shutdownOfCanceledMember("ignore", 2) }, release: onLanguages},
	{name: "SIGKILL", run: (*trial).killInJob, ci: onLanguages, release: onFrameworks},
	{name: "crash beside other jobs", run: (*trial).crashBesideOtherJobs, needs: concurrency, ci: onLanguages},
	{name: "crash after a restart", run: (*trial).crashAfterRestart, release: onProcessTokens},
	{name: "closed connection", run: (*trial).jobsOfClosedConnection, release: onProcessTokens},
	{name: "part: a job signals itself", run: (*trial).signalInJob, ci: onLanguages, release: onOwnLoops},

	{name: "restart", run: (*trial).serverRestart, ci: onLanguages | onCelery, release: onOwnLoops},
	{name: "no leader", run: (*trial).noLeader, ci: onNetworks, release: onCelery | onLaravel},
	{name: "silent node", run: (*trial).silentNode, ci: onNetworks},
	{name: "cluster", run: (*trial).rollingRestartAndCrash, ci: onNetworks, release: onCelery},
	{name: "broken TLS", run: (*trial).brokenTLS, ci: onNetworks},
	{name: "wrong credentials", run: (*trial).wrongCredentials, ci: onLanguages | onLaravel},
	{name: "stale node", run: (*trial).staleNode, ci: onNetworks},
	{name: "wrong server", run: (*trial).wrongServer, ci: onClients},
	{name: "no key options", run: (*trial).noKeyOptions, ci: onLanguages},
	{name: "wrong certificate", run: (*trial).wrongCertificate, ci: onClients},

	// Only node has jobs that are quick enough for one of the checks, and Rails shares one search among its adapters.
	{name: "leader: found and followed", run: (*trial).followLeader, ci: onNetworks, release: onNode | onRails},
	{name: "leader: frozen", run: (*trial).frozenLeader, ci: onNetworks},
	{name: "leader: slow", run: (*trial).slowLeader, ci: onClients},
	{name: "leader: nowhere to move", run: (*trial).nowhereToMove, ci: onClients},
	{name: "leader: single address", run: (*trial).singleAddress, ci: onClients},

	{name: "repeated enqueue", run: (*trial).repeatedEnqueue, ci: onClients | onCelery | onRails, release: onFrameworks},
	{name: "unknown outcome", run: (*trial).unknownOutcome, ci: onClients},
	{name: "refused enqueue", run: (*trial).refusedEnqueue, ci: onClients | onFrameworks},
	{name: "bulk enqueue", run: (*trial).pipelinedBulk, needs: bulkEnqueue, ci: onLanguages, release: onFrameworks},
	{name: "enqueue options", run: (*trial).optionsOfEnqueue, ci: onClients},
	{name: "due time", run: (*trial).dueTime, ci: onClients},
	{name: "other languages", run: (*trial).otherLanguages, ci: onLanguages},

	{name: "bulk order in an outage", run: (*trial).bulkOrderInOutage, ci: onClients},
	{name: "bulk order in a full queue", run: (*trial).bulkOrderInFullQueue, ci: onClients},
	{name: "retry in an ordered queue", run: (*trial).retryInOrderedQueue, ci: onCelery | onRails | onSymfony},
	{name: "group names", run: (*trial).groupNames, ci: onLanguages},
	{name: "group options", run: (*trial).groupOptions, ci: onClients},
	{name: "job keys", run: (*trial).jobKeys, ci: onClients},
	{name: "repeated keyed calls", run: (*trial).repeatedKeyedCalls, ci: onClients},

	{name: "batch: canceled", run: (*trial).canceledBatch, ci: onLanguages},
	{name: "batch: callback waits", run: (*trial).callbackWaitsForCanceledMember, needs: leaseExtension, ci: onAll},
	{name: "batch: canceled by a member", run: (*trial).batchCanceledByMember, ci: onLanguages},
	{name: "batch: canceled in part", run: (*trial).batchCanceledInPart, ci: onClients},

	{name: "prefixed worker", run: (*trial).prefixedWorker, ci: onLanguages, release: onFrameworks},
	{name: "prefixed names", run: (*trial).prefixedNames, ci: onLanguages},
}, partScenarios(), serverScenarios())

func TestConformance(t *testing.T) {
	t.Parallel()
	for _, s := range subjects {
		t.Run(s.name, func(t *testing.T) {
			if s.repeats() {
				testmode.NeedFull(t)
			}
			t.Parallel()
			var encoder *jobEncoder
			if s.framework {
				encoder = newJobEncoder(t, s)
			}
			for _, row := range scenarios {
				if s.in(row.ci) || s.in(row.release) && !s.repeats() {
					t.Run(row.name, func(t *testing.T) {
						if !s.in(row.ci) {
							testmode.NeedFull(t)
						}
						row.test(t, s, encoder)
					})
				}
			}
		})
	}
}

func (row scenario) test(t *testing.T, s subject, encoder *jobEncoder) {
	if reason, ok := s.lacks[row.needs]; ok {
		t.Skipf("%s lacks %s: %s", s.name, row.needs, reason)
	}
	t.Parallel()
	c := newTrial(t, s)
	c.encoder = encoder
	row.run(c)
}

func (c *trial) has(f feature) bool { return c.subject.lacks[f] == "" }

//go:build e2e

package workers

import (
	"slices"
	"strings"
	"testing"
	"time"

	"qserver/e2e/support/testmode"
)

// scenario is a row of the conformance table.
type scenario struct {
	name  string
	run   func(*trial)
	needs feature            // skipped, with the subject's reason, if the subject lacks it
	only  func(subject) bool // nil for all subjects
	basic bool               // CI runs it with every version of a framework, and not only with the main one

	// network marks a fault that the language's worker handles by itself, whatever runs the job.
	network bool
	// client marks a fault that the language's client handles by itself, even under a framework's own worker.
	client bool

	repeatedBy string // names a further subject for which the row is a repetition
	onlyInCI   string // names the one subject for which the row is no repetition
	fullOnly   bool   // CI has a cheaper test of the same behavior
}

func isFramework(s subject) bool { return s.framework }
func isLanguage(s subject) bool  { return !s.framework }

// isLanguageClient and runsProducer are isLanguage and runsTransport for scenarios that are about the client, and not the worker.
// They leave out node-function, whose producer is the same program as that of node.
func isLanguageClient(s subject) bool { return isLanguage(s) && runsProducer(s) }
func runsProducer(s subject) bool     { return runsTransport(s) && s.name != "node-function" }

// sendsProcessToken reports whether a language's worker reserves all its concurrent jobs in one process.
func sendsProcessToken(s subject) bool { return isLanguage(s) && s.name != "php" }

var scenarios = slices.Concat([]scenario{
	{name: "ack after the job", run: (*trial).ackAfterJob, basic: true},
	{name: "failure reasons", run: (*trial).failureReasons, basic: true},
	{name: "failing jobs", run: (*trial).failingJobs},
	{name: "outcomes and start line", run: (*trial).outcomes, only: isLanguage},
	{name: "later in a group and a batch", run: (*trial).laterInGroupAndBatch, only: isLanguage, fullOnly: true},
	{name: "exit in a job", run: (*trial).exitInJob, needs: exitReason},
	{name: "undecodable body", run: (*trial).undecodableBody, only: isFramework},
	{name: "longer than the lease", run: (*trial).longerThanLease, needs: leaseExtension, basic: true},
	{name: "timeout", run: (*trial).hangingJob, needs: jobTimeout},
	{name: "queue backoff", run: (*trial).backoffOfQueue, needs: queueBackoff},
	{name: "backoff option", run: (*trial).backoffOfWorker, needs: backoffOption},
	{name: "default backoff and job details", run: (*trial).retryDetails, only: isLanguage},
	{name: "last attempt and enqueue time", run: (*trial).lastAttempt, only: isLanguage},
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
	{name: "shutdown: deadline", run: func(c *trial) { c.shutdownDeadline("raise", 0) }, only: isLanguage},
	{name: "shutdown: second signal", run: (*trial).secondSignal, only: isLanguage},
	{name: "shutdown: canceled member", run: func(c *trial) { c.shutdownOfCanceledMember("raise", 600) }, only: isLanguage},
	{name: "shutdown: abandoned job", only: isLanguage, onlyInCI: "node",
		run: func(c *trial) { c.shutdownDeadline("ignore", 5900*time.Millisecond) }},
	{name: "shutdown: abandoned member", only: isLanguage, fullOnly: true,
		run: func(c *trial) { c.shutdownOfCanceledMember("ignore", 2) }},
	{name: "SIGKILL", run: (*trial).killInJob},
	{name: "crash beside other jobs", run: (*trial).crashBesideOtherJobs, needs: concurrency, only: isLanguage},
	{name: "crash after a restart", run: (*trial).crashAfterRestart, only: sendsProcessToken, fullOnly: true},
	{name: "closed connection", run: (*trial).jobsOfClosedConnection, only: sendsProcessToken, fullOnly: true},
	{name: "part: a job signals itself", run: (*trial).signalInJob, only: runsTransport},

	{name: "restart", run: (*trial).serverRestart, only: runsTransport},
	{name: "no leader", run: (*trial).noLeader, only: runsTransport, network: true},
	{name: "silent node", run: (*trial).silentNode, only: runsTransport, client: true},
	{name: "cluster", run: (*trial).rollingRestartAndCrash, only: runsTransport, network: true},
	{name: "broken TLS", run: (*trial).brokenTLS, only: runsTransport, client: true},
	{name: "wrong credentials", run: (*trial).wrongCredentials, only: func(s subject) bool {
		return !s.framework || strings.HasPrefix(s.name, "laravel") && runsTransport(s)
	}},
	{name: "stale node", run: (*trial).staleNode, only: runsTransport, client: true},
	{name: "wrong server", run: (*trial).wrongServer, only: isLanguageClient},
	{name: "no key options", run: (*trial).noKeyOptions, only: isLanguage},
	{name: "wrong certificate", run: (*trial).wrongCertificate, only: isLanguageClient},

	{name: "leader: found and followed", run: (*trial).followLeader, only: runsTransport, client: true},
	{name: "leader: frozen", run: (*trial).frozenLeader, only: runsTransport, client: true},
	{name: "leader: slow", run: (*trial).slowLeader, only: isLanguageClient},
	{name: "leader: nowhere to move", run: (*trial).nowhereToMove, only: isLanguageClient},
	{name: "leader: single address", run: (*trial).singleAddress, only: isLanguageClient},

	{name: "repeated enqueue", run: (*trial).repeatedEnqueue},
	{name: "unknown outcome", run: (*trial).unknownOutcome, only: isLanguageClient},
	{name: "refused enqueue", run: (*trial).refusedEnqueue},
	{name: "bulk enqueue", run: (*trial).pipelinedBulk, needs: bulkEnqueue},
	{name: "enqueue options", run: (*trial).optionsOfEnqueue, only: isLanguageClient},
	{name: "due time", run: (*trial).dueTime, only: isLanguageClient},
	{name: "bodies and queue names", run: (*trial).anyBody, basic: true},
	{name: "other languages", run: (*trial).otherLanguages, only: isLanguage},

	{name: "limited group", run: (*trial).limitedGroup, basic: true},
	{name: "bulk order in an outage", run: (*trial).bulkOrderInOutage, only: isLanguageClient},
	{name: "bulk order in a full queue", run: (*trial).bulkOrderInFullQueue, only: isLanguageClient},
	{name: "retry in an ordered queue", run: (*trial).retryInOrderedQueue, only: func(s subject) bool {
		return s.framework && !strings.HasPrefix(s.name, "laravel")
	}},
	{name: "group names", run: (*trial).groupNames, only: isLanguage},
	{name: "group options", run: (*trial).groupOptions, only: isLanguageClient},
	{name: "job keys", run: (*trial).jobKeys, only: isLanguageClient},
	{name: "repeated keyed calls", run: (*trial).repeatedKeyedCalls, only: isLanguageClient},

	{name: "batch: canceled", run: (*trial).canceledBatch, only: isLanguage},
	{name: "batch: callback waits", run: (*trial).callbackWaitsForCanceledMember, needs: leaseExtension},
	{name: "batch: canceled by a member", run: (*trial).batchCanceledByMember, only: isLanguage},
	{name: "batch: canceled in part", run: (*trial).batchCanceledInPart, only: isLanguageClient},

	{name: "prefixed worker", run: (*trial).prefixedWorker, only: runsTransport},
	{name: "prefixed names", run: (*trial).prefixedNames, only: isLanguage},
}, partScenarios(), serverScenarios())

func TestConformance(t *testing.T) {
	t.Parallel()
	for _, s := range subjects {
		t.Run(s.name, func(t *testing.T) {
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
					if row.isRepetition(s) {
						testmode.NeedFull(t)
					}
					row.test(t, s, encoder)
				})
			}
		})
	}
}

// runsTransport reports whether a subject runs the scenarios of outages and TLS. A framework leaves those to its language's
// client, so one environment is enough.
func runsTransport(s subject) bool { return !s.repeats() }

// isRepetition reports whether CI runs mostly the same code for this row with another subject.
func (row scenario) isRepetition(s subject) bool {
	if row.onlyInCI != "" {
		return s.name != row.onlyInCI
	}
	sameNetworkCode := (row.network && s.sharesWorker) || (row.client && (s.sharesWorker || s.framework))
	return row.fullOnly || (s.repeats() && !row.basic) || sameNetworkCode || s.name == row.repeatedBy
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

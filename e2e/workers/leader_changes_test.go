//go:build e2e

package workers

import (
	"fmt"
	"slices"
	"sync/atomic"
	"testing"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

// TestLeaderChanges runs many subjects at once on the production set-up. After each change of leader, all must find the new one.
// The scenario "leader: found and followed" covers the details; this adds real elections, TLS and a login.
func TestLeaderChanges(t *testing.T) {
	// At full size, it boots all frameworks at once, and its clients must not be starved during ten searches.
	if !testmode.Full() {
		t.Parallel()
	}

	t.Run("one change for each language", func(t *testing.T) {
		runLeaderChanges(t, 1, onClients)
	})
	t.Run("ten changes for each worker", func(t *testing.T) {
		testmode.NeedFull(t)
		runLeaderChanges(t, 10, onAll, commandSubject)
	})
}

func runLeaderChanges(t *testing.T, changes int, include subjectSet, others ...subject) {
	prod := harness.StartProduction(t, "-drain", "0s")

	// The clients start at the leader. The first change is to the last host, where none ends up without a search.
	nodes := append([]*harness.Process{prod.Leader()}, prod.Followers()...)
	applications := startClusterApplications(t, nodes, include, others...)

	for change := 1; change <= changes; change++ {
		leader := prod.Leader()
		if change%3 == 0 {
			leader.Kill()
			prod.Leader()
			leader.Start()
		} else {
			previous := (slices.Index(nodes, leader) + len(nodes) - 1) % len(nodes)
			prod.TransferLeadership(t, nodes[previous])
		}
		awaitLeaderOfAll(applications, change)
	}
	finishClusterApplications(applications)
}

// startClusterApplications starts a stream of jobs for each included subject, once all have booted.
func startClusterApplications(
	t *testing.T, nodes []*harness.Process, include subjectSet, others ...subject,
) []*clusterApplication {
	var applications []*clusterApplication
	for _, s := range subjects {
		if s.in(include) && !s.repeats() {
			applications = append(applications, startClusterApplication(newTrial(t, s), nodes))
		}
	}
	for _, s := range others {
		applications = append(applications, startClusterApplication(newTrial(t, s), nodes))
	}
	for _, a := range applications {
		a.awaitEvent("end", "job 0", 1)
	}

	// Together they get about 50 jobs a second. On a saturated machine, a client gives up on the leader's slow TLS handshake,
	// and then pauses its search for up to a minute.
	for _, a := range applications {
		a.flow(max(1, len(applications)/2))
	}
	return applications
}

func finishClusterApplications(applications []*clusterApplication) {
	for _, a := range applications {
		a.stream.stop()
	}
	for _, a := range applications {
		a.wantNoJobLost()
	}
}

// clusterApplication is a subject's producer and worker on a shared cluster. A prefix gives them a queue of their own.
type clusterApplication struct {
	*trial
	stream *jobStream

	// writes counts what both programs send to each node. Under TLS, a proxy cannot see single commands.
	writes map[*harness.Process]*atomic.Int64
}

func startClusterApplication(c *trial, nodes []*harness.Process) *clusterApplication {
	a := &clusterApplication{trial: c, writes: map[*harness.Process]*atomic.Int64{}}
	var addresses []string
	for _, node := range nodes {
		writes := new(atomic.Int64)
		a.writes[node] = writes
		c.server = node
		proxy := c.proxy(func(response bool, _ []byte) bool {
			if !response {
				writes.Add(1)
			}
			return true
		})
		addresses = append(addresses, proxy.address)
	}

	// A change of leader can lose a delivery. The short lease returns that job soon.
	url := appURL(c, c.server.Production, addresses...) + "&prefix=" + c.subject.name + "."
	c.work(workerOptions{url: url, lease: 5, retry: true})
	a.stream = &jobStream{c: c, producer: c.produce(url)}
	a.stream.fill(1)
	return a
}

func (a *clusterApplication) allWrites() (n int64) {
	for _, writes := range a.writes {
		n += writes.Load()
	}
	return n
}

// flow sends a job every so many jobIntervals. Each takes at least two writes, so the stream slows down if the programs do.
func (a *clusterApplication) flow(intervals int) {
	var due int64
	var calls int
	a.stream.keepBacklog(func() int64 {
		if calls++; calls%intervals == 0 {
			due = min(due+1, a.allWrites()/2)
		}
		return due
	})
}

// awaitLeaderOfAll waits until each application has found the leader. It watches them all at once, so their runs overlap.
func awaitLeaderOfAll(applications []*clusterApplication, change int) {
	var hasFound []func() bool
	for _, a := range applications {
		hasFound = append(hasFound, a.watchForLeader())
	}

	for i, a := range applications {
		a.await(fmt.Sprintf("%s to find the leader after change %d", a.subject.name, change), func() bool {
			for _, later := range hasFound[i+1:] {
				later()
			}
			return hasFound[i]()
		})
	}
}

// watchForLeader returns a function that reports whether it has seen a run of writes of which nine tenths went to the leader.
func (a *clusterApplication) watchForLeader() func() bool {
	const run = 20
	leader, found := a.server.Production.Leader(), false
	allBefore, leaderBefore := a.allWrites(), a.writes[leader].Load()
	return func() bool {
		all, atLeader := a.allWrites()-allBefore, a.writes[leader].Load()-leaderBefore
		if !found && all >= run {
			found = 10*atLeader >= 9*all
			leader = a.server.Production.Leader() // a loaded machine can cause another election
			allBefore, leaderBefore = a.allWrites(), a.writes[leader].Load()
		}
		return found
	}
}

// wantNoJobLost allows a job to run again, because an election can lose its lease or its ack.
func (a *clusterApplication) wantNoJobLost() {
	a.Helper()
	a.stream.awaitResponses()

	// On a loaded machine, a worker can be far behind. Each step has its own time limit.
	const step = 100
	queue := a.subject.name + ".jobs"
	for left := a.counts(queue).Items - step; left > 0; left -= step {
		a.await("more acks in "+queue, func() bool { return a.counts(queue).Items <= left })
	}
	if dead := a.drain(queue).Dead; dead > 0 {
		a.Errorf("%s has %d dead letters, want none", a.subject.name, dead)
	}

	ends := a.eventCounts("end")
	for _, job := range a.stream.jobs {
		if ends[jobHash(job)] == 0 {
			a.Fatalf("%s never ran the job %q", a.subject.name, job)
		}
	}
	a.Logf("%s ran %d jobs %d times", a.subject.name, len(a.stream.jobs), len(a.logged("end ")))
}

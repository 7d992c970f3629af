package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"qserver/bench/client"
	"qserver/bench/loopfs"
	"qserver/bench/tally"
)

// The goroutine of cutCase.cut owns the powerCutRun; disksMu guards r.disks only while the nodes start.
// The goroutines in r.clients share r.tally, which does its own locking. r.order, r.expectedKeys, r.groupCounts and
// r.batches have no lock: each field of them has one writer among the clients, and the owner uses them only after kill
// has waited for the clients.

const (
	cutQueue           = "jobs"
	cutDiskSize        = 2 << 30
	cutProducers       = 4
	requestInterval    = 4 * time.Millisecond // between a producer's enqueues
	maxCatchUpEnqueues = 32                   // enqueues with which a producer catches up after a slow reply
	requestsPerBatch   = 250                  // requests in a pipeline
)

// A powerCutRun is one power cut, with its own servers and disks.
type powerCutRun struct {
	env            *env
	random         *rand.Rand
	members        members
	otherProcesses []*process // other processes that lose power with the servers
	tally          tally.Tally

	hasGroups    bool // the load includes message groups and job keys
	order        tally.Order
	expectedKeys [numJobKeys]tally.Key
	groupCounts  groupCounts
	batches      cutBatches // nil if the load has none

	disksMu sync.Mutex // the nodes of a cluster start concurrently
	disks   []*loopfs.Disk

	stopLoad context.CancelFunc
	clients  sync.WaitGroup

	// A workload with an activity sets these.
	wasInterrupted func() bool                 // called after the cut: whether it interrupted the activity
	checkRecovery  func(context.Context) error // called after the restart
}

// cut simulates one power cut: it starts servers on new disks, cuts the power under load, restarts them and looks for
// every acknowledged message. It adds the outcome to the case, even a failed recovery, and returns an error only if the
// experiment itself fails.
func (c *cutCase) cut(ctx context.Context, e *env, random *rand.Rand) (err error) {
	workload := cutWorkloads[c.workload] // what the servers are doing when the power fails

	// A separate generator keeps later cuts independent of how many random numbers this one draws.
	seed := random.Uint64()
	trial := &powerCutRun{
		env:       e,
		random:    rand.New(rand.NewPCG(seed, 0)),
		stopLoad:  func() {},
		hasGroups: c.hasGroups(),
	}
	if c.hasGroups() && fsyncs(c.target) {
		trial.batches = make(cutBatches)
	}

	maxLoadDuration := e.window
	ctx, cancel := context.WithTimeout(ctx, 3*time.Minute+maxLoadDuration)
	defer func() {
		trial.kill()
		cancel()
		closeErr := inParallel(trial.disks, (*loopfs.Disk).Close)
		err = errors.Join(err, closeErr)
	}()

	if err := trial.start(ctx, c.target, workload.flags); err != nil {
		return err
	}
	if err := workload.runUntilCut(trial, ctx); err != nil {
		return err
	}

	cutTime, err := trial.cutPower(ctx, workload)
	if err != nil {
		return err
	}

	return c.recoverAndRecord(ctx, trial, cutTime)
}

// recoverAndRecord restarts the servers of trial after a simulated power cut, and adds the outcome to the totals in c.
// A failed recovery is recorded as an outcome, not returned.
func (c *cutCase) recoverAndRecord(ctx context.Context, trial *powerCutRun, cutTime time.Time) error {
	// Note whether the cut has interrupted the intended activity, such as a checkpoint.
	interruptedActivity := c.hasActivity() && trial.wasInterrupted()
	if err := inParallel(trial.disks, (*loopfs.Disk).Remount); err != nil {
		return err
	}

	failure := trial.recover(ctx)
	if errors.Is(ctx.Err(), context.Canceled) {
		return context.Cause(ctx)
	}

	c.cuts++
	if interruptedActivity {
		c.cutsDuringActivity++
	}
	if failure != nil {
		c.failures = append(c.failures, fmt.Errorf("cut %d: %w", c.cuts, failure))
		return nil
	}

	c.addCounts(trial, cutTime)
	return nil
}

// cutPower cuts all disks, and ends the processes and the clients. It returns the time of the cut.
func (r *powerCutRun) cutPower(ctx context.Context, workload cutWorkload) (time.Time, error) {
	// A server that outlived its disk could acknowledge messages that no real power cut would let it receive.
	if !workload.keepsRunning {
		if err := freeze(ctx, r.processes()); err != nil {
			return time.Time{}, err
		}
	}

	cutTime := time.Now()
	if err := inParallel(r.disks, (*loopfs.Disk).Cut); err != nil {
		return time.Time{}, err
	}
	if workload.keepsRunning {
		time.Sleep(100 * time.Millisecond)
	}

	r.kill()
	return cutTime, nil
}

// addCounts adds the outcome of a run that has recovered from its cut.
func (c *cutCase) addCounts(trial *powerCutRun, cutAt time.Time) {
	counts := trial.tally.Counts(cutAt)
	c.Add(counts)

	trial.groupCounts.ordered, trial.groupCounts.misordered = trial.order.Check(&trial.tally)
	c.groupCounts.add(trial.groupCounts)

	if counts.Lost > 0 {
		c.cutsWithLoss++
	}
}

// start starts the servers on new disks, and makes their initial state durable, as it would be on a server that has run for a while.
func (r *powerCutRun) start(ctx context.Context, t target, flags []string) error {
	t.keepsPorts = true
	t.newData = r.newDataOnOwnDisk

	// Record the servers even after an error, so that the caller kills them.
	srv, err := t.start(ctx, r.env, flags...)
	if srv != nil {
		r.members = append(members{srv}, srv.otherNodes...)
	}
	if err != nil {
		return err
	}

	// connect waits until the server is ready. On some servers it also creates the queue, which the sync must include.
	conn, err := r.connect(ctx)
	if err != nil {
		return err
	}
	conn.Close()

	return inParallel(r.disks, (*loopfs.Disk).Sync)
}

// newDataOnOwnDisk creates a disk for one node, and returns a data directory on it.
func (r *powerCutRun) newDataOnOwnDisk() (string, error) {
	r.disksMu.Lock()
	defer r.disksMu.Unlock()

	disk, err := loopfs.New(r.env.dir, cutDiskSize)
	if err != nil {
		return "", err
	}
	r.disks = append(r.disks, disk)

	dataDir := filepath.Join(disk.Path(), "data")
	return dataDir, os.Mkdir(dataDir, 0o700)
}

// connect returns a connection to the first server, once that has loaded its data. It retries for up to a minute. An
// error includes that of the last attempt, and the end of the server's log.
func (r *powerCutRun) connect(ctx context.Context) (conn client.Conn, err error) {
	waitErr := eventually(ctx, "the server answers", func() bool {
		if conn, err = r.members[0].dial(ctx); err != nil {
			return r.members[0].proc.exited() // Stop waiting for a server that has died.
		}

		// A server may accept connections while it is still loading, so send a request.
		if err = probeCutServer(conn); err != nil {
			conn.Close()
		}
		return err == nil
	})
	if err != nil {
		err = fmt.Errorf("%w: %s", err, r.members[0].proc.logTail())
	}
	return conn, errors.Join(waitErr, err)
}

// probeCutServer creates the queue if the server needs that, and otherwise asks for its message count.
func probeCutServer(conn client.Conn) error {
	if preparer, ok := conn.Protocol.(interface{ Prepare([]byte, int) error }); ok {
		const replicas = 1
		return preparer.Prepare([]byte(cutQueue), replicas)
	}

	_, err := conn.Count()
	return err
}

// processes returns all processes that lose power in the cut: the servers, and others such as a backup.
func (r *powerCutRun) processes() []*process {
	all := slices.Clone(r.otherProcesses)
	for _, node := range r.members {
		if node.proc != nil {
			all = append(all, node.proc)
		}
	}
	return all
}

// kill ends all processes, and then the clients, so that these still read every acknowledgment that was sent.
func (r *powerCutRun) kill() {
	for _, proc := range r.processes() {
		proc.kill()
	}

	r.stopLoad()
	r.clients.Wait()
}

// startLoad starts the clients that run until the power cut, and sets r.stopLoad to stop them. These are producers and,
// for qserver, a worker that takes up to half of the messages.
func (r *powerCutRun) startLoad(ctx context.Context) {
	var loopCtx context.Context
	loopCtx, r.stopLoad = context.WithCancel(ctx)
	repeat := func(node *server, request func(client.Conn) error) {
		r.clients.Go(func() { node.repeatRequest(ctx, loopCtx, request) })
	}

	for i := range cutProducers {
		repeat(r.members[i%len(r.members)], r.steadyProducer())
	}

	// Other servers get no worker. They may keep an interrupted delivery out of the queue, where it would count as
	// lost.
	if !r.members[0].isQserver {
		return
	}

	if r.hasGroups {
		repeat(r.members[1%len(r.members)], r.orderedProducer())
		repeat(r.members[2%len(r.members)], r.keyProducer())
	}
	if r.batches != nil {
		repeat(r.members[0], r.batches.runNext)
	}

	repeat(r.members[0], r.newWorker())
}

// steadyProducer returns a function that enqueues one message for each requestInterval since its previous call, and at
// least one, so that it catches up after a slow reply. The caller sleeps between the calls.
func (r *powerCutRun) steadyProducer() func(client.Conn) error {
	previousCall := time.Now()
	return func(conn client.Conn) error {
		elapsedIntervals := int(time.Since(previousCall) / requestInterval)
		previousCall = time.Now()

		due := max(1, elapsedIntervals)
		return r.enqueue(conn, min(due, maxCatchUpEnqueues), r.tenantKey)
	}
}

// repeatRequest keeps calling request, with a pause of requestInterval, until loopCtx is canceled. It reconnects after
// an error. Its connections use connCtx, so that a request in flight can still finish when the loop is stopped.
func (s *server) repeatRequest(connCtx, loopCtx context.Context, request func(client.Conn) error) {
	for {
		if err := sleep(loopCtx, requestInterval); err != nil {
			return
		}

		conn, err := s.dial(connCtx)
		if err != nil {
			continue
		}

		for {
			if err := request(conn); err != nil {
				break
			}
			if err := sleep(loopCtx, requestInterval); err != nil {
				break
			}
		}
		conn.Close()
	}
}

// newWorker returns a function that takes at most one message per call. It acks the message or, in a load with groups,
// sometimes fails it so that it is retried. Only one goroutine may call that function.
func (r *powerCutRun) newWorker() func(client.Conn) error {
	taken := 0
	return func(conn client.Conn) error {
		// Leave half of the messages in the queue, so that the power cut has something to lose.
		if 2*taken >= r.tally.Acknowledged() {
			return nil
		}

		body, _, err := conn.Get([]byte(cutQueue), noWait)
		if body == nil {
			return err // nil if no message was ready
		}

		taken++
		if r.hasGroups && taken%cutRetryEvery == 0 {
			r.recordDelivery(body)
			return conn.Set([]byte(cutQueue+"/fail/delay=300ms"), noFlags, []byte("failed"))
		}

		r.recordFinished(body)
		_, err = conn.Delete([]byte(cutQueue))
		return err
	}
}

// recordDelivery records a delivery, and reports whether its body is intact. Only the single worker may call it while the load
// runs.
func (r *powerCutRun) recordDelivery(body []byte) bool {
	messageID, intact := r.tally.Identify(body)
	if intact {
		r.order.Deliver(messageID)
	}
	return intact
}

// recordFinished records a delivery that will be acked.
func (r *powerCutRun) recordFinished(body []byte) {
	if r.recordDelivery(body) {
		r.tally.Finish(body)
	}
}

// enqueue stores messageCount new messages with pipelined sets, and records in r.tally which of them the server
// acknowledges.
func (r *powerCutRun) enqueue(conn client.Conn, messageCount int, key queueKeyFunc) error {
	messageIDs := make([]int, messageCount)
	send := func(i int) {
		id, body := r.tally.Next()
		messageIDs[i] = id
		conn.AppendSet(key(i, id), noFlags, body)
	}

	readReply := func(i int) error {
		if err := conn.ReadStored(); err != nil {
			return err
		}
		r.tally.Acknowledge(messageIDs[i])
		return nil
	}

	return pipelined(conn, messageCount, send, readReply)
}

// recover restarts the servers after a power cut, and drains the queue to record which messages have survived. An error
// means that the servers have not recovered properly.
func (r *powerCutRun) recover(ctx context.Context) error {
	if err := r.restartMembers(ctx); err != nil {
		return err
	}

	// Some kinds of cut have a check of their own, such as that of the backup files.
	if r.checkRecovery != nil {
		if err := r.checkRecovery(ctx); err != nil {
			return err
		}
	}
	if r.hasGroups {
		if err := r.checkKeys(ctx); err != nil {
			return err
		}
	}
	if r.batches != nil {
		if err := r.checkBatches(ctx); err != nil {
			return err
		}
	}

	// The cut may have undone the last acks, so allow each ordered group to resume at an earlier message.
	r.order.Restart()
	return r.drain(ctx, cutQueue, r.recordFinished)
}

// restartMembers starts the servers again and, in a cluster, waits until all have caught up with the leader.
func (r *powerCutRun) restartMembers(ctx context.Context) error {
	launch := func(node *server) error { return node.launch(ctx, r.env) }
	if err := inParallel(r.members, launch); err != nil {
		return err
	}
	if len(r.members) <= 1 {
		return nil
	}

	leader, err := r.members.awaitLeader(ctx)
	if err != nil {
		return err
	}
	return inParallel(r.members, func(node *server) error { return node.awaitCatchUp(ctx, leader) })
}

// drain takes all messages of a queue, and passes each body to finish. It acks them only on qserver, because no other
// server limits how many unacked messages a connection may hold.
func (r *powerCutRun) drain(ctx context.Context, queue string, finish func(body []byte)) error {
	conn, err := r.connect(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()

	// An empty batch does not prove that the queue is empty. The drain ends only if a single get that waits for
	// confirmWait finds nothing either.
	confirmWait := r.waitToConfirmEmpty(queue)
	key := []byte(queue)

	confirming := false
	for {
		batchSize := requestsPerBatch
		wait := noWait
		if confirming {
			batchSize = 1
			wait = confirmWait
		}

		received, err := getBatch(conn, key, batchSize, wait, finish)
		if err != nil {
			return err
		}

		if r.members[0].isQserver {
			if err := ackBatch(conn, key, received); err != nil {
				return err
			}
		}

		foundNothing := received == 0
		if foundNothing && confirming {
			return nil
		}
		confirming = foundNothing
	}
}

// waitToConfirmEmpty returns how long a get must find nothing before the queue counts as empty.
func (r *powerCutRun) waitToConfirmEmpty(queue string) time.Duration {
	if r.hasGroups && queue == cutQueue {
		return time.Second // outlasts the delay of a retry
	}

	const mayBeEmpty = true
	return r.members[0].shortestGetTimeout(mayBeEmpty)
}

// ackBatch pipelines the acks of ackCount messages that conn has taken from the queue key.
func ackBatch(conn client.Conn, key []byte, ackCount int) error {
	sendAck := func(int) { conn.AppendDelete(key) }
	readAck := func(int) error {
		_, err := conn.ReadDeleted()
		return err
	}
	return pipelined(conn, ackCount, sendAck, readAck)
}

// getBatch pipelines gets, passes each body to receive, and returns the number of bodies.
func getBatch(conn client.Conn, key []byte, gets int, wait time.Duration, receive func(body []byte)) (int, error) {
	for range gets {
		conn.AppendGet(key, wait)
	}
	if err := conn.Flush(); err != nil {
		return 0, err
	}

	received := 0
	for range gets {
		body, _, err := conn.ReadValue()
		if err != nil {
			return 0, err
		}
		if body != nil {
			receive(body)
			received++
		}
	}
	return received, nil
}

// pipelined sends requestCount requests in batches, and reads their replies.
func pipelined(conn client.Conn, requestCount int, appendRequest func(i int), readReply func(i int) error) error {
	for start := 0; start < requestCount; start += requestsPerBatch {
		end := min(start+requestsPerBatch, requestCount)
		for i := start; i < end; i++ {
			appendRequest(i)
		}
		if err := conn.Flush(); err != nil {
			return err
		}

		for i := start; i < end; i++ {
			if err := readReply(i); err != nil {
				return err
			}
		}
	}
	return nil
}

package soak

import (
	"context"
	"fmt"
	"strings"
	"time"

	"qserver/bench/client"
	"qserver/bench/tally"
)

const (
	groupedQueue = "grouped"
	jobsPerRound = 16

	// retryBuriedRequest makes up to 100 buried jobs ready again.
	retryBuriedRequest = "incr " + groupedQueue + "/kick 100"
)

// groupKinds are the groups of a round. failure is the option with which every third job fails once.
var groupKinds = []struct {
	option, failure string
	limit           int
}{{"ordered", "delay=200ms", 1}, {"ordered", "position=back", 1}, {"2", "bury", 2}}

// A groupRound enqueues keyed jobs into new groups and runs them, through any restarts.
type groupRound struct {
	trace
	order     tally.Order
	kindByJob map[int]int  // index into groupKinds, by job
	pending   map[int]bool // jobs that are stored and not finished
	failing   map[int]bool // jobs whose next delivery fails

	lastDelivery   time.Time // or the end of the enqueues, before the first delivery
	lastConnection int       // the connectionNumber at the last lease
}

// connectionNumber returns a number that identifies the current connection. It grows with each reconnect.
func connectionNumber(conn *client.Roaming) int { return conn.Next }

type heldJob struct {
	id      int
	receipt int64
	body    string
}

// runGroups enqueues a few jobs into new message groups, and runs them until all are finished. Some fail once. It
// records a wrong result if a group exceeds its limit of running jobs, or if an ordered group's jobs arrive out of
// order.
func (w *Workload) runGroups(ctx context.Context, conn *client.Roaming, round int) {
	state := &groupRound{kindByJob: make(map[int]int), pending: make(map[int]bool), failing: make(map[int]bool)}
	w.enqueueGroups(ctx, conn, state, round)

	state.lastDelivery = time.Now()
	state.lastConnection = connectionNumber(conn) // so that leaseAllGrouped notices a reconnect

	for len(state.pending) > 0 && ctx.Err() == nil {
		// Lease all available jobs before settling any, so that a group over its limit would show. checkLimits skips
		// its check if that took so long that a lease may have expired.
		began := time.Now()
		held := w.leaseAllGrouped(ctx, conn, state)
		limitErr := state.checkLimits(held, time.Since(began))
		w.record(ctx, groupsFeature, len(held), limitErr)

		// Give up if deliveries have stalled. leaseAllGrouped advances state.lastDelivery with each job.
		if began.Sub(state.lastDelivery) > progressTimeout {
			w.recordError(ctx, groupsFeature, state.wrongResult("jobs are not delivered: %v", state.pending))
			break
		}

		w.pace()
		w.failOrAck(ctx, conn, state, held, began)

		// Some jobs fail by being buried. Make them ready again once nothing else is delivered.
		if len(held) == 0 {
			w.sendTraced(ctx, conn, state, retryBuriedRequest)
		}
	}

	w.checkOrder(ctx, state)
}

// leaseAllGrouped leases jobs until it gets no more, records their deliveries in state, and returns the intact ones.
func (w *Workload) leaseAllGrouped(ctx context.Context, conn *client.Roaming, state *groupRound) []heldJob {
	var held []heldJob
	for {
		job := w.lease(ctx, conn, groupedQueue)
		if job.Body == nil {
			return held
		}

		// In a cluster, a reconnect may mean a failover, which can undo acks.
		reconnected := connectionNumber(conn) != state.lastConnection
		isCluster := len(w.Addresses) > 1
		if reconnected && isCluster {
			state.order.Restart()
		}
		state.lastConnection = connectionNumber(conn)

		if jobID, intact := w.tally.Identify(job.Body); intact {
			state.recordDelivery(jobID, job.Receipt)
			held = append(held, heldJob{id: jobID, receipt: job.Receipt, body: string(job.Body)})
		}
	}
}

// recordDelivery notes a delivery of a job for the trace, and for the checks of order and progress.
func (r *groupRound) recordDelivery(jobID int, receipt int64) {
	r.tracef("connection %d leased job %d with receipt %d", r.lastConnection, jobID, receipt)
	r.order.Deliver(jobID)
	r.lastDelivery = time.Now()
}

// sendTraced sends a request, adds it to the round's trace, and reports whether a response arrived.
func (w *Workload) sendTraced(ctx context.Context, conn *client.Roaming, state *groupRound, request string) bool {
	got, err := w.sendAndRecordError(ctx, conn, groupsFeature, request)
	state.tracef("%.90s: %s, error %v", request, got, err)
	if err != nil {
		return false
	}

	mustBeStored := !w.Restarts && strings.HasPrefix(request, "set") // a restart may end a lease
	if mustBeStored && got != "STORED" {
		w.recordError(ctx, groupsFeature, state.wrongResult("the last response is not STORED"))
	}
	return true
}

// enqueueGroups enqueues the jobs of a round, and chooses those that will fail.
func (w *Workload) enqueueGroups(ctx context.Context, conn *client.Roaming, state *groupRound, round int) {
	for i := range jobsPerRound {
		jobID, body := w.tally.Next()

		// Of every four jobs, the first two kinds of group get one each, and the last kind gets two.
		kind := min(i%4, len(groupKinds)-1)
		limitOption := groupKinds[kind].option
		state.kindByJob[jobID] = kind
		state.failing[jobID] = i%3 == 0
		if limitOption == "ordered" {
			state.order.Assign(jobID, kind)
		}

		key := fmt.Sprintf("%s/group=%d-%d/group_limit=%s/key=%d", groupedQueue, round, kind, limitOption, jobID)
		if w.sendTraced(ctx, conn, state, setRequest(key, string(body))) {
			w.tally.Acknowledge(jobID)
			state.pending[jobID] = true
		}
	}
}

// setRequest formats a set without flags or a TTL for [Workload.send], which turns the "|" into a line break.
func setRequest(key, body string) string {
	return fmt.Sprintf("set %s 0 0 %d|%s", key, len(body), body)
}

// failOrAck reports a failure for each held job that is marked in state.failing, and acks the others.
func (w *Workload) failOrAck(
	ctx context.Context, conn *client.Roaming, state *groupRound, held []heldJob, leasedAt time.Time,
) {
	for _, job := range held {
		if state.failing[job.id] {
			const errorText = "e"
			kind := groupKinds[state.kindByJob[job.id]]
			failKey := fmt.Sprintf("%s/fail/id=%d/%s", groupedQueue, job.receipt, kind.failure)

			// Retry until a server responds or the lease expires.
			for ctx.Err() == nil && time.Since(leasedAt) < lease {
				if w.sendTraced(ctx, conn, state, setRequest(failKey, errorText)) {
					state.failing[job.id] = false // A job fails only once.
					break
				}
			}
			continue
		}

		w.tally.Finish([]byte(job.body))
		delete(state.pending, job.id)
		conn.Ack(ctx, []byte(groupedQueue), job.receipt)
		state.tracef("connection %d acked job %d", connectionNumber(conn), job.id)
	}
}

// checkLimits returns an error if held has more jobs of a group than its limit. within is the time that leasing them
// took. If a lease could have expired in that time, nothing is checked.
func (r *groupRound) checkLimits(held []heldJob, within time.Duration) error {
	if within >= lease {
		return nil
	}

	running := make(map[int]int)
	for _, job := range held {
		kind, ok := r.kindByJob[job.id]
		if !ok {
			continue // The job is from an earlier round.
		}

		running[kind]++
		if running[kind] > groupKinds[kind].limit {
			return r.wrongResult("job %d exceeds the limit of its group", job.id)
		}
	}
	return nil
}

// checkOrder counts a round's deliveries in ordered groups, and records a wrong result if any were out of order.
func (w *Workload) checkOrder(ctx context.Context, state *groupRound) {
	checked, wrong := state.order.Check(&w.tally)
	w.record(ctx, orderedJobs, checked, nil)

	w.misordered += wrong
	if wrong > 0 {
		w.recordError(ctx, orderedJobs, state.wrongResult("%d deliveries are out of order", wrong))
	}
}

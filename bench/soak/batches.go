package soak

import (
	"context"
	"strconv"
	"strings"
	"time"

	"qserver/bench/client"
)

const (
	memberQueue   = "members"
	callbackQueue = "callbacks"
)

// A batchRound is one batch, whose name is the number of the round.
type batchRound struct {
	trace
	w      *Workload
	conn   *client.Roaming
	number int
	want   client.BatchResult
	ran    map[string]bool // the bodies of the delivered members
}

// runBatch runs a batch to its end, and checks that it has one callback, after its members, and with the right result.
// Rounds must be numbered consecutively from 0, because the number is an index into w.callbackIDs.
func (w *Workload) runBatch(ctx context.Context, conn *client.Roaming, number int) {
	round := batchRound{w: w, conn: conn, number: number, ran: make(map[string]bool)}
	w.callbackIDs = append(w.callbackIDs, 0)

	err := round.produce(ctx)
	if err == nil {
		err = round.work(ctx)
	}
	w.record(ctx, batches, 1, err)
}

// produce enqueues the batch. In turn, one succeeds, one has a canceled member, and one is aborted.
func (r *batchRound) produce(ctx context.Context) error {
	const (
		batch  = callbackQueue + "/callback=$N"
		member = memberQueue + "/join=" + callbackQueue + ":$N"
	)
	steps := []step{
		{"set " + batch + "/dedup=$N 0 0 9|$N", "STORED"},
		{"set " + member + "/dedup=$Na 0 0 10|$Na", "STORED"},
		{"set " + member + "/dedup=$Nb/delay=300ms 0 0 10|$Nb", "STORED"},
	}

	switch r.number % 3 {
	case 0:
		steps = append(steps, step{"delete " + batch + "/close", "DELETED"})
		r.want = client.BatchResult{State: "closed", Total: 2, Done: 2, Succeeded: true}
	case 1: // The alternative responses are those to a resend.
		steps = append(steps,
			step{"add " + member + "/key=$N 0 0 10|$Nc", "(?:STORED|NOT_STORED)"},
			step{"delete " + batch + "/close", "DELETED"},
			step{"delete " + memberQueue + "/key=$N", "(?:DELETED|NOT_FOUND)"})
		r.want = client.BatchResult{State: "closed", Total: 3, Done: 2, Removed: 1}
	case 2:
		steps = append(steps, step{"delete " + batch + "/abort", "DELETED"})
		r.want = client.BatchResult{State: "aborted", Total: 2, Done: 2}
	}

	send := func(request string) (string, error) {
		defer r.w.pace()
		return r.sendUntilAnswered(ctx, request)
	}
	return play(send, steps, "" /* queue */, r.number)
}

// sendUntilAnswered repeats a request through restarts.
func (r *batchRound) sendUntilAnswered(ctx context.Context, request string) (string, error) {
	deadline := time.Now().Add(progressTimeout)
	for {
		got, err := r.w.sendAndRecordError(ctx, r.conn, batches, request)
		if err == nil || ctx.Err() != nil || time.Now().After(deadline) {
			r.tracef("%s: %s, error %v", request, got, err)
			return got, err
		}
	}
}

// work runs the members until the callback has arrived. It looks for that while they are ready, delayed and reserved.
func (r *batchRound) work(ctx context.Context) error {
	takeCallbacks := func() {
		for r.takeCallback(ctx) {
		}
	}

	deadline := time.Now().Add(progressTimeout)
	for r.w.callbackIDs[r.number] == 0 && ctx.Err() == nil {
		if time.Now().After(deadline) {
			return r.wrongResult("batch %d has no callback", r.number)
		}

		r.w.consume(ctx, r.conn, memberQueue, func(body []byte) {
			r.tracef("member %s", body)
			r.ran[string(body)] = true
			takeCallbacks()
		})
		time.Sleep(pollEvery)
		takeCallbacks()
	}
	return ctx.Err()
}

// takeCallback checks and acks a callback, and reports whether there was one.
func (r *batchRound) takeCallback(ctx context.Context) bool {
	job := r.w.lease(ctx, r.conn, callbackQueue)
	if job.Body == nil {
		return false
	}
	body := string(job.Body)

	var callback client.Callback
	err := r.w.attempt(ctx, r.conn, batches, func() (err error) {
		callback, err = r.conn.DescribeCallback(callbackQueue)
		return err
	})
	if err != nil {
		return false // It returns when its lease ends.
	}

	r.tracef("callback %s: %+v", body, callback)
	r.w.recordError(ctx, batches, r.checkCallback(ctx, body, callback))
	r.conn.Ack(ctx, []byte(callbackQueue), job.Receipt)
	return true
}

// checkCallback accepts the right callback of this round, and another delivery of a known one.
func (r *batchRound) checkCallback(ctx context.Context, body string, callback client.Callback) error {
	number, err := strconv.Atoi(body)
	switch {
	case err != nil || number < 0 || number > r.number:
		return r.wrongResult("no batch has this callback")
	case r.w.callbackIDs[number] == callback.ID:
		return nil
	case r.w.callbackIDs[number] != 0:
		return r.wrongResult("batch %d has a second callback", number)
	}

	r.w.callbackIDs[number] = callback.ID
	if callback.Result != r.want || len(r.ran) != r.want.Done {
		return r.wrongResult("%d members have run; want the result %+v", len(r.ran), r.want)
	}

	got, err := r.sendUntilAnswered(ctx, "me "+memberQueue)
	if err == nil && got != "EN" && !strings.Contains(got, noMessages) {
		return r.wrongResult("members remain after the callback")
	}
	return err
}

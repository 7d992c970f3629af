package client

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
	"qserver/internal/apitypes"
	"qserver/storage/checkpoint"
	"qserver/storage/folder"
	"qserver/storage/queue"
)

// send enqueues the planned jobs. It stops at the first that is refused, so that a repeated import keeps their order.
func (im *importer) send(ctx context.Context) error {
	ctx, stop := cli.Interruptible(ctx)
	defer stop()

	for _, plan := range im.plans {
		if err := im.sendQueue(ctx, plan); err != nil {
			total := im.total()
			return fmt.Errorf("stopped in queue %s after %d of %s: %w\nTo continue, repeat the command. %s",
				cli.Quoted(plan.Queue), total.done(), countOf(total.Missing, "job"), err, importWindowText)
		}
	}
	return nil
}

// sendQueue enqueues the jobs of one plan in batches. If ctx ends, it finishes the batch, so that its count is exact.
func (im *importer) sendQueue(ctx context.Context, plan *importPlan) error {
	target := httpTarget{server: im.server, queue: plan.Queue}
	var batch bytes.Buffer

	sendBatch := func() error {
		if err := im.encodeBatch(&batch, plan); err != nil {
			return err
		}

		enqueued, err := target.enqueueBatch(context.WithoutCancel(ctx), batch.Bytes())
		for _, id := range enqueued.IDs {
			if id == 0 {
				plan.SkippedLate++
			} else {
				plan.Imported++
			}
		}
		if err == nil && len(enqueued.IDs) == 0 {
			return cli.WithCode(cli.ExitNotDone, errors.New("the server has confirmed no job"))
		}
		return err
	}

	for plan.done() < plan.Missing {
		if err := context.Cause(ctx); err != nil {
			return err
		}
		if err := im.outlastFailover(ctx, sendBatch); err != nil {
			return err
		}
		im.progress.Report("importing into "+cli.Quoted(plan.Queue), plan.done(), plan.Missing)
	}
	return nil
}

// encodeBatch fills batch with the plan's next jobs, as NDJSON.
func (im *importer) encodeBatch(batch *bytes.Buffer, plan *importPlan) error {
	const maxJobs = 5000
	jobs := firstRows(plan.jobs[plan.done():], maxJobs)
	wanted := make([]checkpoint.Place, len(jobs))
	for i, job := range jobs {
		wanted[i] = checkpoint.Place{Order: job.order, ID: job.id}
	}

	batch.Reset()
	encoder := json.NewEncoder(batch)
	encoded := 0
	err := im.file.Lookup(plan.source.Num, wanted, func(i int, row *queue.Row) error {
		if i != encoded || batch.Len() >= importBatchBytes { // one is unreadable, or the batch is full
			return errEnough
		}

		encoded++
		return encoder.Encode(im.copyOf(row, jobs[i], plan))
	})
	if err != nil && err != errEnough {
		return folder.Classify(err)
	}
	if encoded == 0 {
		return fmt.Errorf("%w: cannot read message %d; see qserver check", folder.ErrDamaged, jobs[0].id)
	}
	return nil
}

// copyOf returns the request that enqueues a copy of row. It shares the row's body.
func (im *importer) copyOf(row *queue.Row, job plannedJob, plan *importPlan) *apitypes.NewMessage {
	fields := fieldsOf(row)
	msg := &apitypes.NewMessage{
		Base64:   row.Body,
		Flags:    row.Flags,
		Priority: &row.Pri,
		Dedup:    im.candidate(row).Dedup,
		Imported: &apitypes.Imported{
			DueMS:     max(row.Due, plan.heldUntil[fields.GroupName]),
			ExpiresMS: row.Expire,
			Trace:     fields.Trace,
		},
	}

	if fields.Lease != 0 {
		const shortestMS = 1000 // that the HTTP API accepts
		msg.Lease = fmt.Sprintf("%dms", max(fields.Lease, shortestMS))
	}
	if fields.GroupName != "" {
		msg.Group = &fields.GroupName
	}
	if fields.GroupLimit != 0 {
		msg.GroupLimit = fmt.Appendf(nil, "%q", fields.GroupLimit)
	}
	if job.key != 0 {
		msg.Key = &fields.Key
		msg.Unique = true
	}

	if job == plan.jobs[0] {
		msg.Imported.Audit = fmt.Sprintf("up to %s from %s", countOf(plan.Missing, "job"), filepath.Base(im.source))
	}
	return msg
}

// outlastFailover calls request, and repeats it for a while if a server that has responded before becomes unavailable.
// That is safe whatever the outcome was, because each job has a dedup ID.
func (im *importer) outlastFailover(ctx context.Context, request func() error) error {
	const maxRepeats = 5
	for repeats := 0; ; repeats++ {
		err := request()
		if err == nil {
			im.serverResponded = true
			return nil
		}
		if !mayPass(err) || !im.serverResponded || repeats == maxRepeats {
			return err
		}

		fmt.Fprintf(im.commentary(), "qserver: %v; trying again\n", err)
		select {
		case <-ctx.Done():
			return err
		case <-time.After(time.Duration(repeats) * time.Second):
		}
	}
}

// mayPass reports whether a failover or a restart can cause err.
func mayPass(err error) bool {
	refused, ok := errors.AsType[*remote.RefusedError](err)
	if !ok {
		return cli.ExitCode(err) == cli.ExitUnavailable
	}

	return refused.Applied == apitypes.AppliedUnknown || slices.Contains([]string{
		apitypes.CodeUnavailable, apitypes.CodeRecovering, apitypes.CodeWrongServer,
		apitypes.CodeLeaderChanging, apitypes.CodeNoLeader,
	}, refused.Code)
}

package qserver

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"qserver/cmd/qserver/servertest"
)

// wantStatus compares all fields but those that the server chooses, which must only be set.
func wantStatus(t *testing.T, got *BatchStatus, want BatchStatus) {
	t.Helper()
	if got == nil || got.ID == 0 || got.OpenedMS == 0 {
		t.Fatalf("got the status %+v, want one with an ID and a time", got)
	}

	want.ID, want.OpenedMS = got.ID, got.OpenedMS
	if *got != want {
		t.Errorf("got the status %+v, want %+v", *got, want)
	}
}

func TestBatchLifecycle(t *testing.T) {
	url, ctx := servertest.Start(t).Addr()+patient, t.Context()
	for _, tt := range []struct{ options, queue, name string }{
		{"", "reports", "import7"},
		{"&prefix=shop.", "shop.a:b,%41", "輸入100%41+"},
		{"", strings.Repeat("q", maxKey), strings.Repeat("é", maxName/2)},
	} {
		c := connect(t, url+tt.options)
		batch := Batch{Queue: tt.queue, Name: tt.name, Body: []byte("finish"), Trace: "t"}
		ref := must(c.OpenBatch(ctx, batch))
		_, err := c.OpenBatch(ctx, batch)
		wantError(t, err, ErrBatchExists)

		put(t, c, Message{Queue: "rows", Batch: ref})
		wantError(t, c.CloseBatch(ctx, ref), nil)

		// A running member adds another. The second has a taken key, and so does not join.
		member := take(t, c, "rows")
		must(c.AddMany(ctx, slices.Repeat([]Message{{Queue: "rows", Key: "k", Batch: member.Batch}}, 2)))
		wantError(t, c.Ack(ctx, member), nil)
		wantStatus(t, must(c.BatchInfo(ctx, ref)),
			BatchStatus{Batch: ref, State: "closed", Total: 2, Pending: 1, Done: 1})
		wantError(t, c.Ack(ctx, take(t, c, "rows")), nil)

		callback := take(t, c, tt.queue)
		wantStatus(t, callback.BatchResult,
			BatchStatus{Batch: ref, State: "closed", Total: 2, Done: 2, Succeeded: true})
		if string(callback.Body) != "finish" || callback.Trace != "t" || callback.Batch != "" {
			t.Errorf("got the callback %+v, want the body and trace of %+v, and no batch", callback, batch)
		}

		if status := must(c.BatchInfo(ctx, ref)); status != nil {
			t.Errorf("got %+v for a finished batch, want nil", status)
		}
		_, err = c.Enqueue(ctx, Message{Queue: "rows", Batch: ref})
		wantError(t, err, ErrNoBatch)
		wantError(t, c.CloseBatch(ctx, ref), ErrNoBatch)
		wantError(t, c.AbortBatch(ctx, ref), ErrNoBatch)
	}
}

func TestAbortedBatch(t *testing.T) {
	c, ctx := connect(t, servertest.Start(t).Addr()+patient), t.Context()
	idle := must(c.OpenBatch(ctx, Batch{Queue: "idle", Idle: time.Second}))
	ref := must(c.OpenBatch(ctx, Batch{Queue: "reports"}))
	must(c.AddMany(ctx, []Message{{Queue: "rows", Key: "a", Batch: ref}, {Queue: "rows", Key: "b", Batch: ref}}))

	wantError(t, c.AbortBatch(ctx, ref), nil)
	wantError(t, c.CloseBatch(ctx, ref), ErrBatchAborted)

	wantError(t, c.Bury(ctx, take(t, c, "rows"), "no"), nil)
	must(c.CancelRunning(ctx, "rows", take(t, c, "rows").Key))
	wantStatus(t, take(t, c, "reports").BatchResult,
		BatchStatus{Batch: ref, State: "aborted", Total: 2, Dead: 1, Removed: 1})
	wantStatus(t, take(t, c, "idle").BatchResult, BatchStatus{Batch: idle, State: "aborted"})
}

func TestCancelBatchWithLostResponse(t *testing.T) {
	addr, ctx := servertest.Start(t).Addr(), t.Context()
	c := connect(t, addr+patient)
	ref := must(c.OpenBatch(ctx, Batch{Queue: "reports"}))
	must(c.EnqueueMany(ctx, []Message{{Queue: "rows", Batch: ref}, {Queue: "rows", Batch: ref, Delay: time.Hour}}))
	member := take(t, c, "rows")

	wantError(t, connect(t, proxy(t, addr, lose("HD", 1))+patient).CancelBatch(ctx, member.Batch), nil)

	wantError(t, c.Extend(ctx, member, time.Hour), errCanceled)
	wantError(t, c.Ack(ctx, member), ErrLeaseLost)

	want := BatchStatus{Batch: ref, State: "aborted", Canceled: true, Total: 2, Removed: 2}
	wantStatus(t, take(t, c, "reports").BatchResult, want)
	wantError(t, c.CancelBatch(ctx, ref), ErrNoBatch)
}

func TestBatchWithLostResponses(t *testing.T) {
	addr, ctx := servertest.Start(t).Addr(), t.Context()
	c := connect(t, addr+patient)
	through := func(pass func(string) bool) *Client { return connect(t, proxy(t, addr, pass)+patient) }

	ref := must(through(lose("HD", 1)).OpenBatch(ctx, Batch{Queue: "reports"}))
	must(through(lose("HD", 2)).EnqueueMany(ctx, slices.Repeat([]Message{{Queue: "rows", Batch: ref}}, 3)))
	for range 3 {
		wantError(t, c.Ack(ctx, take(t, c, "rows")), nil)
	}

	// The batch finishes before the close is resent.
	callbacks := make(chan *Job, 1)
	closer := through(func(line string) bool {
		if !strings.HasPrefix(line, "HD") {
			return true
		}
		callbacks <- must(c.Reserve(ctx, []string{"reports"}, time.Minute, time.Hour))
		return false
	})
	wantError(t, closer.CloseBatch(ctx, ref), nil)
	wantStatus(t, (<-callbacks).BatchResult,
		BatchStatus{Batch: ref, State: "closed", Total: 3, Done: 3, Succeeded: true})

	// A connection that broke while it was idle does not hide that the batch is gone.
	var broken atomic.Bool
	stale := through(func(string) bool { return !broken.Swap(false) })
	wantCounts(t, stale, "rows", Counts{})
	broken.Store(true)
	wantError(t, stale.CloseBatch(ctx, ref), ErrNoBatch)
}

func TestInvalidBatch(t *testing.T) {
	c, ctx := connect(t, ""), t.Context()
	for _, name := range []string{"a b", "a:b", "a/close", "a,close", "\xff", strings.Repeat("n", maxName+1)} {
		_, err := c.OpenBatch(ctx, Batch{Queue: "q", Name: name})
		wantError(t, err, ErrInvalid)
	}
	for _, ref := range []string{"name", "q:", ":name", "q/delay=9:name", "q:name,retry"} {
		_, err := c.Enqueue(ctx, Message{Queue: "q", Batch: ref})
		wantError(t, err, ErrInvalid)
		wantError(t, c.CloseBatch(ctx, ref), ErrInvalid)
	}

	_, err := c.Enqueue(ctx, Message{Queue: "q", Key: "k", Batch: "q:name"})
	wantError(t, err, ErrInvalid)
}

func TestBatchIsAbortedAfterItsContextHasEnded(t *testing.T) {
	c := connect(t, servertest.Start(t).Addr()+patient)
	for _, abort := range []func(context.Context, string) error{c.AbortBatch, c.CancelBatch} {
		ctx, cancel := context.WithCancel(t.Context())
		ref := must(c.OpenBatch(ctx, Batch{Queue: "reports"}))
		cancel()

		wantError(t, c.CloseBatch(ctx, ref), context.Canceled)
		wantError(t, abort(ctx, ref), nil)
		if got := take(t, c, "reports").BatchResult; got.Batch != ref || got.State != "aborted" {
			t.Errorf("got the result %+v, want %s aborted", got, ref)
		}
	}
}

func TestAbortOutlastsItsContextOnlyBriefly(t *testing.T) {
	absent := filepath.Join(t.TempDir(), "s")
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		cancel()

		start := time.Now()
		wantError(t, connect(t, url.PathEscape(absent)+patient).AbortBatch(ctx, "q:name"), context.Canceled)
		if took := time.Since(start); took != gracePeriod {
			t.Errorf("the call took %v, want %v", took, gracePeriod)
		}
	})
}

// TestRetriedJobContinuesItsBatch follows "Open a batch in a job" of docs/batches.md.
func TestRetriedJobContinuesItsBatch(t *testing.T) {
	c, ctx := connect(t, servertest.Start(t).Addr()+patient), t.Context()
	crash := errors.New("crash")
	open := func(job *Job, crashAtRow int) error {
		name := fmt.Sprint("import", job.ID)
		_, err := c.OpenBatch(ctx, Batch{Queue: "reports", Name: name, Idle: 24 * time.Hour})
		if err != nil && !errors.Is(err, ErrBatchExists) {
			return err
		}
		for i := range 3 {
			if i == crashAtRow {
				return crash
			}
			if _, err := c.Add(ctx, Message{Queue: "rows", Key: fmt.Sprint(name, "-", i), Batch: "reports:" + name}); err != nil {
				return err
			}
		}
		return c.CloseBatch(ctx, "reports:"+name)
	}

	put(t, c, Message{Queue: "imports"})
	for _, crashAtRow := range []int{0, 1, 2} {
		job := take(t, c, "imports")
		wantError(t, open(job, crashAtRow), crash)
		wantError(t, c.Fail(ctx, job, "crash", QueueBackoff), nil)
	}
	wantError(t, c.Ack(ctx, take(t, c, "rows")), nil) // this member is enqueued again, and the other is not

	job := take(t, c, "imports")
	for range 2 { // as if the first ack were lost
		wantError(t, open(job, -1), nil)
	}
	for range 3 {
		wantError(t, c.Ack(ctx, take(t, c, "rows")), nil)
	}

	wantStatus(t, take(t, c, "reports").BatchResult,
		BatchStatus{Batch: fmt.Sprint("reports:import", job.ID), State: "closed", Total: 4, Done: 4, Succeeded: true})
	wantCounts(t, c, "reports", Counts{Reserved: 1})
	wantCounts(t, c, "rows", Counts{})
}

package qserver

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"math/big"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/cmd/qserver/servertest"
)

type shipParams struct {
	Order int8           `json:"order"`
	Due   time.Time      `json:"due,omitzero"`
	By    map[string]int `json:"by,omitempty"`
}

var shipKind = Kind[shipParams]{Name: "ship", Queue: "kinds"}

func TestRouterRunsEachKind(t *testing.T) {
	c := connect(t, "")
	refund := Kind[big.Int]{Name: "refund", Queue: "kinds"} // its MarshalJSON has a pointer receiver
	var shipped shipParams
	var refunded int64
	router := Router(
		shipKind.Route(func(_ context.Context, _ *Job, params shipParams) error { shipped = params; return nil }),
		refund.Route(func(_ context.Context, _ *Job, params big.Int) error { refunded = params.Int64(); return ErrPermanent }),
	)

	put(t, c, shipKind.Message(shipParams{Order: 7}))
	put(t, c, refund.Message(*big.NewInt(8)))
	wantError(t, router(t.Context(), take(t, c, "kinds")), nil)
	wantError(t, router(t.Context(), take(t, c, "kinds")), ErrPermanent)
	if shipped.Order != 7 || refunded != 8 {
		t.Errorf("the handlers got %+v and %d, want the orders 7 and 8", shipped, refunded)
	}
}

func TestUnroutableJobFailsWithoutQuotingItsBody(t *testing.T) {
	router := Router(shipKind.Route(func(context.Context, *Job, shipParams) error { return nil }))
	for body, want := range map[string]string{
		`{"kind":"newer","params":4711}`:                    "no handler for the kind newer",
		`{"kind":"ship","params":{"order":4711}}`:           "the value at byte 37 does not fit the type int8",
		`{"kind":"ship","params":{"by":{"4711":""}}}`:       "does not fit the type int",
		`{"kind":"ship","params":{"due":"4711"}}`:           "*time.ParseError",
		`{"kind":"ship","params":{"order":4711`:             "invalid JSON",
		`{"kind":"ann 4711","params":{}}`:                   "has no kind",
		`{"params":{},"kind":"ship"}`:                       "has no kind",
		`{"kind":"ship"}`:                                   "has no kind",
		`{"kind":"ship`:                                     "has no kind",
		`{"kind":" ship","params":{}}`:                      "has no kind",
		`{"kind":"","params":{}}`:                           "has no kind",
		" {\n\"kind\" : \"a.B:c-1_\"\t,\r\"params\" :4711}": "no handler for the kind a.B:c-1_",
		`4711`: "has no kind",
	} {
		err := router(t.Context(), &Job{Body: []byte(body)})
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "4711") {
			t.Errorf("%s: got the error %v, want %q and no value", body, err, want)
		}
		if errors.Is(err, ErrPermanent) || errors.Is(err, ErrCannotWork) {
			t.Errorf("%s: got the error %v, want an ordinary failure", body, err)
		}
	}
}

func TestInvalidKindIsNotEnqueued(t *testing.T) {
	c := connect(t, "")
	const queue = "invalid-kinds"
	messages := []Message{Kind[func()]{Name: "unencodable", Queue: queue}.Message(func() {})}
	for _, name := range []string{"", "a b", "a\n", "é", strings.Repeat("x", 101)} {
		messages = append(messages, Kind[int]{Name: name, Queue: queue}.Message(1))
	}

	for _, msg := range messages {
		_, err := c.Enqueue(t.Context(), msg)
		wantError(t, err, ErrInvalid)
		_, err = OutboxRow(msg)
		wantError(t, err, ErrInvalid)
	}
	_, err := c.OpenBatch(t.Context(), Kind[int]{Queue: queue}.Callback(1))
	wantError(t, err, ErrInvalid)
	wantCounts(t, c, queue, Counts{})
}

func TestWrongRoutesPanic(t *testing.T) {
	handle := func(context.Context, *Job, shipParams) error { return nil }
	for name, build := range map[string]func(){
		"a repeated kind":  func() { Router(shipKind.Route(handle), shipKind.Route(handle)) },
		"a negative limit": func() { Kind[shipParams]{Name: "a", MaxAttempts: -1}.Route(handle) },
		"an invalid name":  func() { Kind[shipParams]{Name: "a b"}.Route(handle) },
	} {
		t.Run(name, func(t *testing.T) {
			defer func() {
				if recover() == nil {
					t.Error("got a route, want a panic")
				}
			}()
			build()
		})
	}
}

// workOn runs a worker until it has started count jobs, and returns its log.
func workOn(t *testing.T, w Worker, count int) string {
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var log strings.Builder
	handler := w.Handler
	w.Queues, w.Lease, w.Backoff, w.Logger = []string{"kinds"}, time.Hour, QueueBackoff, slog.New(slog.NewTextHandler(&log, nil))
	w.Handler = func(ctx context.Context, job *Job) error {
		if count--; count == 0 {
			stop()
		}
		return handler(ctx, job)
	}
	wantError(t, w.Run(ctx), nil)
	return log.String()
}

func TestUnknownKindWaitsForANewerWorker(t *testing.T) {
	c := connect(t, servertest.Start(t).Addr()+patient)
	inOrder := func(kind, group string) Message {
		msg := Kind[int]{Name: kind, Queue: "kinds"}.Message(1)
		msg.Group, msg.GroupLimit = group, Ordered
		return msg
	}
	first := put(t, c, inOrder("newer", "ann"))
	put(t, c, inOrder("older", "ann"))

	old := Worker{Client: c, Handler: Router()}
	log := workOn(t, old, 1)
	if !strings.Contains(log, `WARN msg="no handler for this kind`) || !strings.Contains(log, "kind=newer") || strings.Contains(log, "job failed") {
		t.Errorf("got the log %q, want a warning that names the kind, and no failure", log)
	}
	if job := take(t, c, "kinds"); job.ID != first || job.Attempt != 1 || job.PreviousError != "" {
		t.Errorf("got %v with the error %q, want the first attempt of job %d", job, job.PreviousError, first)
	}

	put(t, c, inOrder("newest", "bob"))
	put(t, c, inOrder("newer", "cy"))
	put(t, c, inOrder("newer", "di"))
	if log := workOn(t, old, 3); strings.Count(log, "WARN") != 2 {
		t.Errorf("got the log %q, want one warning for each kind", log)
	}
}

func TestUnknownKindWaitsForAnHour(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for age, want := range map[time.Duration]time.Duration{
			-time.Hour:              2 * time.Second, // the server's clock is ahead
			time.Second:             2 * time.Second,
			time.Minute:             6 * time.Second,
			time.Hour - time.Second: 30 * time.Second,
			time.Hour:               0,
		} {
			err := Router()(t.Context(), &Job{Body: shipKind.Message(shipParams{}).Body, EnqueuedAt: time.Now().Add(-age)})
			if got := RetryDelay(err); got != want || err == nil {
				t.Errorf("at the age of %v: got %v with the delay %v, want an error with %v", age, err, got, want)
			}
		}
	})
}

// userKind returns a kind whose group and key are its parameter.
func userKind(name string, unique bool) Kind[string] {
	return Kind[string]{Name: name, Queue: "kinds", Options: func(user string) JobOptions {
		return JobOptions{Group: user, GroupLimit: Ordered, Key: user, Unique: unique}
	}}
}

func TestKindsDoNotShareKeys(t *testing.T) {
	c, ctx := connect(t, servertest.Start(t).Addr()+patient), t.Context()
	sync, index := userKind("sync", false), userKind("index", true)
	byHand := sync.Message("user9")
	byHand.Group, byHand.Key = "other", "user9"

	ids := must(c.EnqueueMany(ctx, []Message{
		sync.Message("user9"), index.Message("user9"), sync.Message("user9"), index.Message("user9"), byHand,
	}))
	if ids[1] == 0 || ids[2] == 0 || ids[3] != 0 || put(t, c, index.Message("user9")) != 0 {
		t.Errorf("got the IDs %v, want 0 only for a repeated unique job", ids)
	}
	wantCounts(t, c, "kinds", Counts{Ready: 3})

	if !must(c.Cancel(ctx, sync.Queue, sync.Key("user9"))) {
		t.Error("Cancel found no job with the derived key")
	}
	got := map[string]bool{}
	for range 2 {
		job := take(t, c, "kinds")
		got[job.Kind+" "+job.Group+" "+job.Key] = true
	}
	if !got["index user9 index:user9"] || !got["sync other user9"] {
		t.Errorf("got the kinds, groups and keys %v, want derived ones and those set by hand", got)
	}
	if key := sync.Key(""); key != "" {
		t.Errorf("got the key %q, want none", key)
	}
}

func TestOutboxRowHasTheOptionsOfItsKind(t *testing.T) {
	row := must(OutboxRow(userKind("index", true).Message("user9")))
	const want = `{"group":"user9","group_limit":"ordered","key":"index:user9","unique":true}`
	if got := string(row[2].([]byte)); got != want {
		t.Errorf("got the options %s, want %s", got, want)
	}
}

func TestTypedCallback(t *testing.T) {
	c, ctx := connect(t, servertest.Start(t).Addr()+patient), t.Context()
	wantError(t, c.CloseBatch(ctx, must(c.OpenBatch(ctx, shipKind.Callback(shipParams{Order: 7})))), nil)
	if got, err := routed(t, shipKind, Message{Body: take(t, c, "kinds").Body}); got.Order != 7 || err != nil {
		t.Errorf("got %+v, %v; want the order 7", got, err)
	}

	_, err := c.OpenBatch(ctx, userKind("sync", false).Callback("user9"))
	wantError(t, err, ErrInvalid)
}

func TestKindReplacesTheWorkersTimeout(t *testing.T) {
	for _, tt := range []struct{ worker, kind, want time.Duration }{
		{0, time.Minute, time.Minute},
		{time.Hour, time.Minute, time.Minute},
		{time.Minute, time.Hour, time.Hour},
		{time.Minute, 0, time.Minute},
	} {
		synctest.Test(t, func(t *testing.T) {
			kind := Kind[bool]{Name: "k", Timeout: tt.kind}
			router := Router(kind.Route(func(ctx context.Context, _ *Job, deaf bool) error {
				start := time.Now()
				<-ctx.Done()
				deadline, _ := ctx.Deadline()
				if deadline.Sub(start) != tt.want || ctx.Err() != context.DeadlineExceeded || context.Cause(ctx) != ctx.Err() {
					t.Errorf("%+v: got the deadline %v and the error %v", tt, deadline.Sub(start), ctx.Err())
				}
				if deaf {
					time.Sleep(time.Hour)
				}
				return nil
			}))
			wrapper := Handler(func(ctx context.Context, job *Job) error {
				ctx, cancel := context.WithCancel(ctx)
				defer cancel()
				return router(ctx, job)
			})

			for deaf, want := range map[bool]time.Duration{false: tt.want, true: tt.want + gracePeriod} {
				start := time.Now()
				err := wrapper.run(t.Context(), Job{Body: kind.Message(deaf).Body}, tt.worker, nil)
				if took := time.Since(start); took != want || !strings.Contains(fmt.Sprint(err), "exceeded "+tt.want.String()) {
					t.Errorf("%+v: got %v after %v, want a timeout after %v", tt, err, took, want)
				}
				time.Sleep(time.Hour) // for the abandoned handler
			}
		})
	}
}

func TestOnlyAFailureOfTheLastAttemptIsPermanent(t *testing.T) {
	kind := Kind[int]{Name: "k", Timeout: time.Minute, MaxAttempts: 2}
	for _, tt := range []struct {
		name    string
		attempt int
		handle  func() error
		want    bool
	}{
		{"earlier error", 1, func() error { return errors.New("bug") }, false},
		{"success", 2, func() error { return nil }, false},
		{"RetryLater", 2, func() error { return RetryLater(time.Second) }, false},
		{"ErrCannotWork", 2, func() error { return ErrCannotWork }, false},
		{"nil pointer", 2, func() error { return (*fs.PathError)(nil) }, true},
		{"panic", 2, func() error { panic("bug") }, true},
		{"timeout", 2, func() error { time.Sleep(time.Minute + time.Second); return nil }, true},
		{"abandoned", 2, func() error { time.Sleep(time.Hour); return nil }, true},
		{"success after a crash", 3, func() error { return nil }, false},
		{"error after a crash", 3, func() error { return errors.New("bug") }, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			router := Router(kind.Route(func(context.Context, *Job, int) error { return tt.handle() }))
			err := router.run(t.Context(), Job{Body: kind.Message(1).Body, Attempt: tt.attempt}, 0, nil)
			if got := wraps(err, ErrPermanent); got != tt.want {
				t.Errorf("%s: got the error %v, whose permanence is %v", tt.name, err, got)
			}
			time.Sleep(time.Hour) // for the abandoned handler
		})
	}
}

func TestLastAttemptMakesADeadLetter(t *testing.T) {
	c := connect(t, servertest.Start(t).Addr()+patient)
	kind := Kind[int]{Name: "print", Queue: "kinds", MaxAttempts: 2}
	put(t, c, kind.Message(1))

	log := workOn(t, Worker{Client: c, Handler: Router(kind.Route(func(_ context.Context, job *Job, _ int) error {
		return fmt.Errorf("last: %v", job.LastAttempt)
	}))}, 2)
	wantCounts(t, c, "kinds", Counts{Dead: 1})
	for _, want := range []string{`kind=print attempt=1 error="last: false"`, `kind=print attempt=2 error="last: true"`} {
		if !strings.Contains(log, want) {
			t.Errorf("got the log %q, want %s", log, want)
		}
	}
}

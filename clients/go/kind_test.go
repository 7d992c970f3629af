package qserver

import (
	"context"
	"errors"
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
		`{"kind":"newer","params":4711}`:              "no handler for the kind newer",
		`{"kind":"ship","params":{"order":4711}}`:     "the value at byte 37 does not fit the type int8",
		`{"kind":"ship","params":{"by":{"4711":""}}}`: "does not fit the type int",
		`{"kind":"ship","params":{"due":"4711"}}`:     "*time.ParseError",
		`{"kind":"ship","params":{"order":4711`:       "invalid JSON",
		`{"kind":"ann 4711","params":{}}`:             "has no kind",
		`{"params":{},"kind":"ship"}`:                 "has no kind",
		`{"kind":"ship"}`:                             "has no kind",
		`4711`:                                        "has no kind",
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
	wantCounts(t, c, queue, Counts{})
}

func TestWrongRoutesPanic(t *testing.T) {
	handle := func(context.Context, *Job, shipParams) error { return nil }
	for name, build := range map[string]func(){
		"a repeated kind": func() { Router(shipKind.Route(handle), shipKind.Route(handle)) },
		"an invalid name": func() { Kind[shipParams]{Name: "a b"}.Route(handle) },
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

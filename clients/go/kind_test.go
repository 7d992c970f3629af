package qserver

import (
	"context"
	"errors"
	"math/big"
	"strings"
	"testing"
	"time"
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

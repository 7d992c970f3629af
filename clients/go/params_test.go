package qserver

import (
	"context"
	"encoding/json"
	"reflect"
	"strings"
	"testing"
)

// routed returns the params that a handler gets from a message.
func routed[T any](t *testing.T, kind Kind[T], msg Message) (got T, err error) {
	t.Helper()
	wantError(t, msg.err, nil)
	router := Router(kind.Route(func(_ context.Context, _ *Job, params T) error { got = params; return nil }))
	err = router(t.Context(), &Job{Body: msg.Body})
	return got, err
}

func TestIntegersInAnyAreExact(t *testing.T) {
	kind := Kind[map[string]any]{Name: "any"}
	for _, tt := range []struct{ sent, want any }{
		{7, 7.0},
		{0.1, 0.1},
		{1e300, 1e300},
		{int64(1<<53 - 1), float64(1<<53 - 1)},
		{int64(1<<53 + 1), json.Number("9007199254740993")},
		{[]any{int64(-1<<53 - 1), "a", nil}, []any{json.Number("-9007199254740993"), "a", nil}},
		{uint64(1<<64 - 1), json.Number("18446744073709551615")},
	} {
		got, err := routed(t, kind, kind.Message(map[string]any{"id": tt.sent}))
		if err != nil || !reflect.DeepEqual(got["id"], tt.want) {
			t.Errorf("sent %v: got %#v, %v; want %#v", tt.sent, got["id"], err, tt.want)
		}
	}
}

func TestTextThatJSONWouldChangeIsNotEnqueued(t *testing.T) {
	for _, params := range []any{"4711\xff", map[string]int{"4711\xff": 1}, []string{"4711é"[:5]}} {
		_, err := OutboxRow(Kind[any]{Name: "text", Queue: "q"}.Message(params))
		wantError(t, err, ErrInvalid)
		if !strings.Contains(err.Error(), "UTF-8") || strings.Contains(err.Error(), "4711") {
			t.Errorf("%q: got the error %v, want one about UTF-8 without the value", params, err)
		}
	}
}

func TestParamsThatWouldChangeFailTheJob(t *testing.T) {
	kind := Kind[struct {
		Text string
		Pair [2]int
		Any  any
	}]{Name: "k"}
	for _, params := range []string{
		"{\"Text\":\"4711\xff\"}", `{"Text":"4711\ud83d"}`, `{"Pair":[1,2,4711]}`, `{"Pair":[4711]}`, `{"Any":4711e999}`,
	} {
		got, err := routed(t, kind, Message{Body: []byte(`{"kind":"k","params":` + params + `}`)})
		if err == nil || strings.Contains(err.Error(), "4711") {
			t.Errorf("%q: got %+v, %v; want an error without the value", params, got, err)
		}
	}
}

package qserver

import (
	"context"
	jsonv2 "encoding/json/v2"
	"errors"
	"fmt"
	"regexp"
	"time"
)

// Kind is one kind of job, whose parameters have the type T and are sent as JSON. Declare each kind once:
//
//	var SendMail = qserver.Kind[Mail]{Name: "send_mail", Queue: "mail"}
//
// The rules of encoding/json apply, so only exported fields are sent. But a string must be valid UTF-8, an array must
// have its exact length, and an integer in an any arrives as a [encoding/json.Number] if its magnitude reaches 2^53.
type Kind[T any] struct {
	Name  string // 1 to 100 ASCII letters, digits and _.:-
	Queue string // where Message sends its jobs; a Route takes them from any of the worker's queues
}

var (
	kindName = regexp.MustCompile(`^[\w.:-]{1,100}$`)

	// kindStart is the rule by which the server, too, finds a body's kind.
	kindStart = regexp.MustCompile(`^\s*\{\s*"kind"\s*:\s*"([\w.:-]{1,100})"\s*,\s*"params"\s*:`)
)

// kindBody is the body of a job that has a kind. The order of its fields matters.
type kindBody[T any] struct {
	Kind   string `json:"kind"`
	Params T      `json:"params"`
}

// Message returns a job of this kind, whose other fields you may then set. If the kind's name is invalid, or params
// cannot be encoded, enqueueing the job returns [ErrInvalid].
func (k Kind[T]) Message(params T) Message {
	if err := k.checkName(); err != nil {
		return Message{Queue: k.Queue, err: err}
	}

	// The pointer lets encoding/json find a MarshalJSON that has a pointer receiver, as it does for UnmarshalJSON.
	body, err := jsonv2.Marshal(&kindBody[T]{k.Name, params}, exactJSON)
	if err != nil {
		return Message{Queue: k.Queue, err: invalid("cannot encode the params of %s: %v", k.Name, err)}
	}
	return Message{Queue: k.Queue, Body: body}
}

func (k Kind[T]) checkName() error {
	if !kindName.MatchString(k.Name) {
		return invalid("kind %q: expected 1 to 100 letters, digits and _.:-", k.Name)
	}
	return nil
}

// Route pairs a kind with its handler, for [Router].
type Route struct {
	kind    string
	handler Handler
}

// Route returns the route that passes jobs of this kind to handle. It panics if the kind's name is invalid.
func (k Kind[T]) Route(handle func(ctx context.Context, job *Job, params T) error) Route {
	if err := k.checkName(); err != nil {
		panic(err)
	}

	return Route{k.Name, func(ctx context.Context, job *Job) error {
		var body kindBody[T]
		if err := jsonv2.Unmarshal(job.Body, &body, exactJSON); err != nil {
			return fmt.Errorf("cannot decode a job of the kind %s: %s", k.Name, describeWithoutValues(err))
		}
		return handle(ctx, job, body.Params)
	}}
}

// Router returns a handler that runs each job by its kind. It panics if two routes have the same kind.
//
// A job for whose kind it has no route waits for a newer worker, as after [RetryLater], until it is an hour old. It then
// fails like any other job, as does one that cannot be decoded.
func Router(routes ...Route) Handler {
	handlers := map[string]Handler{}
	for _, route := range routes {
		if _, taken := handlers[route.kind]; taken {
			panic("qserver: two routes for the kind " + route.kind)
		}
		handlers[route.kind] = route.handler
	}

	return func(ctx context.Context, job *Job) error {
		match := kindStart.FindSubmatch(job.Body)
		if match == nil {
			return errors.New(`the job has no kind: its body must have the form {"kind":"NAME","params":…}`)
		}

		kind := match[1]
		handler, known := handlers[string(kind)]
		if !known {
			return unknownKindError{string(kind), time.Since(job.EnqueuedAt)}
		}
		return handler(ctx, job)
	}
}

// unknownKindError is the result of a job that has no route.
type unknownKindError struct {
	kind string
	age  time.Duration // of the job
}

func (e unknownKindError) Error() string { return "this worker has no handler for the kind " + e.kind }

// Unwrap returns a [RetryLater] while a deploy may still bring the job's handler. The delay grows with the job's age.
func (e unknownKindError) Unwrap() error {
	if e.age >= time.Hour {
		return nil
	}
	return RetryLater(min(max(e.age/10, 2*time.Second), 30*time.Second))
}

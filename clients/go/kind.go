package qserver

import (
	"bytes"
	"context"
	jsonv2 "encoding/json/v2"
	"errors"
	"fmt"
	"strings"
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

	// Options, if set, derives each job's options from its parameters.
	Options func(params T) JobOptions

	// Timeout, if set, replaces the [Worker]'s.
	Timeout time.Duration

	// MaxAttempts, if set, is the attempt whose failure makes a job a dead letter. The queue's max_deliveries applies
	// too, and alone limits a job that crashes its worker.
	MaxAttempts int
}

// JobOptions are the fields of a [Message] that a [Kind] can derive.
type JobOptions struct {
	Group      string
	GroupLimit GroupLimit
	Key        string // the message gets KIND:KEY, so that kinds in one queue cannot replace each other's jobs
	Unique     bool
}

// kindBody is the body of a job that has a kind. The order of its fields matters.
type kindBody[T any] struct {
	Kind   string `json:"kind"`
	Params T      `json:"params"`
}

// Message returns a job of this kind, whose fields you may then set or override. If the kind is invalid, or params
// cannot be encoded, enqueueing the job returns [ErrInvalid].
func (k Kind[T]) Message(params T) Message {
	if err := k.check(); err != nil {
		return Message{Queue: k.Queue, err: err}
	}

	// The pointer lets encoding/json find a MarshalJSON that has a pointer receiver, as it does for UnmarshalJSON.
	body, err := jsonv2.Marshal(&kindBody[T]{k.Name, params}, exactJSON)
	if err != nil {
		return Message{Queue: k.Queue, err: invalid("cannot encode the params of %s: %v", k.Name, err)}
	}

	options := k.options(params)
	return Message{
		Queue: k.Queue, Body: body,
		Group: options.Group, GroupLimit: options.GroupLimit, Key: options.Key, Unique: options.Unique,
	}
}

// Key returns the key that the kind derives from params, for [Client.Cancel]. It is empty if there is none.
func (k Kind[T]) Key(params T) string { return k.options(params).Key }

// Callback returns a batch to open, whose callback is a job of this kind. You may then set its other fields. A callback
// cannot have a group or key, so [Client.OpenBatch] returns [ErrInvalid] if the kind derives one.
func (k Kind[T]) Callback(params T) Batch {
	msg := k.Message(params)
	if msg.Group != "" || msg.Key != "" {
		msg.err = invalid("the kind %s derives a group or key, which a batch's callback cannot have", k.Name)
	}
	return Batch{Queue: msg.Queue, Body: msg.Body, err: msg.err}
}

func (k Kind[T]) options(params T) JobOptions {
	if k.Options == nil {
		return JobOptions{}
	}

	options := k.Options(params)
	if options.Key != "" {
		options.Key = k.Name + ":" + options.Key
	}
	return options
}

func (k Kind[T]) check() error {
	if !isKindName(k.Name) {
		return invalid("kind %q: expected 1 to %d letters, digits and _.:-", k.Name, maxKindName)
	}
	if k.Timeout < 0 || k.MaxAttempts < 0 {
		return invalid("kind %s: negative Timeout or MaxAttempts", k.Name)
	}
	return nil
}

const (
	maxKindName    = 100
	kindCharacters = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_.:-"
)

func isKindName(name string) bool {
	return name != "" && len(name) <= maxKindName && strings.Trim(name, kindCharacters) == ""
}

// kindOf returns NAME if body starts with {"kind":"NAME","params":, and otherwise "". The server has the same rule.
func kindOf(body []byte) string {
	skip := func(tokens ...string) (found bool) {
		for _, token := range tokens {
			if body, found = bytes.CutPrefix(bytes.TrimLeft(body, " \t\n\f\r"), []byte(token)); !found {
				break
			}
		}
		return found
	}
	if !skip(`{`, `"kind"`, `:`, `"`) {
		return ""
	}

	quoted, _, _ := bytes.Cut(body[:min(len(body), maxKindName+1)], []byte(`"`))
	name := string(quoted)
	if !isKindName(name) || !skip(name+`"`, `,`, `"params"`, `:`) {
		return ""
	}
	return name
}

// Route pairs a kind with its handler, for [Router].
type Route struct {
	kind    string
	handler Handler
}

// Route returns the route that passes jobs of this kind to handle. It panics if the kind is invalid.
func (k Kind[T]) Route(handle func(ctx context.Context, job *Job, params T) error) Route {
	if err := k.check(); err != nil {
		panic(err)
	}

	return Route{k.Name, func(ctx context.Context, job *Job) error {
		isLast := k.MaxAttempts > 0 && job.Attempt >= k.MaxAttempts
		if run, ok := ctx.Value(attemptKey{}).(*attempt); ok {
			run.last.Store(isLast)
			if k.Timeout > 0 && run.limit != nil {
				run.limit.set(k.Timeout)
			}
		}
		if isLast {
			job.LastAttempt = true
		}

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
//
// A wrapper must pass on its context, or one derived from it, so that the worker learns of the kind's limits.
func Router(routes ...Route) Handler {
	handlers := map[string]Handler{}
	for _, route := range routes {
		if _, taken := handlers[route.kind]; taken {
			panic("qserver: two routes for the kind " + route.kind)
		}
		handlers[route.kind] = route.handler
	}

	return func(ctx context.Context, job *Job) error {
		// A wrapper may have changed the body. Otherwise write nothing, because it may be logging the job concurrently.
		if kind := kindOf(job.Body); kind != job.Kind {
			job.Kind = kind
		}
		if job.Kind == "" {
			return errors.New(`the job has no kind: its body must have the form {"kind":"NAME","params":…}`)
		}

		handler, known := handlers[job.Kind]
		if !known {
			return unknownKindError{job.Kind, time.Since(job.EnqueuedAt)}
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

package client

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"
	"unicode"

	qserver "qserver/clients/go"
	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
	"qserver/internal/apitypes"
	"qserver/internal/value"
)

// memcachedTarget is a queue that is reached through QSERVER_URL. It uses the client package, as qserver work does, so
// it needs no HTTP port. That package may resend a message, which a dedup ID makes safe.
type memcachedTarget struct {
	client *qserver.Client
	queue  string // without the URL's prefix
}

// newFollowUpTarget is newMemcachedTarget for -follow-up. It returns a usage error if it cannot honor one of flags.
func newFollowUpTarget(flags *cli.Flags, environ []string, queue string) (target memcachedTarget, err error) {
	for name := range strings.FieldsSeq(remote.Flags) {
		if flags.Given(name) {
			return target, cli.UsageError("put: give -follow-up or -%s, not both: QSERVER_URL selects the server", name)
		}
	}
	if option := needsHTTP(flags); option != "" {
		return target, cli.UsageError("put: -follow-up cannot be combined with %s; omit one of them", option)
	}

	// In a job, a missing URL means that the worker uses the default server. Elsewhere, that would be a guess.
	if cli.Getenv(environ, "QSERVER_URL") == "" && cli.Getenv(environ, "QSERVER_JOB_ID") == "" {
		return target, cli.UsageError("put: -follow-up runs outside a job of qserver work, and QSERVER_URL is not set")
	}
	return newMemcachedTarget(environ, queue)
}

// needsHTTP names an option among flags that the client package cannot honor, or returns "".
func needsHTTP(flags *cli.Flags) string {
	for _, name := range []string{"lease", "flags", "callback"} {
		if flags.Given(name) {
			return "-" + name
		}
	}
	if flags.Given("unique") && flags.Given("json") { // Client.Add does not return the ID
		return "-json for -unique"
	}
	return ""
}

// fitsMemcached reports whether the protocol can carry the names of m and its queue, which HTTP always can.
func (m *newMessage) fitsMemcached(queue string) bool {
	converted := m.forClient(queue)
	isSeparator := func(r rune) bool { return r == '/' || r == ' ' || unicode.IsControl(r) }
	return !strings.ContainsFunc(queue+converted.Dedup+converted.Key+converted.Group+converted.Batch, isSeparator)
}

// newMemcachedTarget returns the target for a queue at QSERVER_URL. The caller must close it.
func newMemcachedTarget(environ []string, queue string) (memcachedTarget, error) {
	client, err := qserver.NewClient(cli.Getenv(environ, "QSERVER_URL"))
	if err != nil {
		return memcachedTarget{}, cli.UsageError("put: QSERVER_URL: %w", err)
	}
	return memcachedTarget{client: client, queue: queue}, nil
}

// Close closes the target's connections.
func (t memcachedTarget) Close() error { return t.client.Close() }

func (t memcachedTarget) enqueue(ctx context.Context, message newMessage) (result putResult, err error) {
	var id uint64
	if message.Unique {
		result.storedWithoutID, err = t.client.Add(ctx, message.forClient(t.queue))
	} else {
		id, err = t.client.Enqueue(ctx, message.forClient(t.queue))
		result.storedWithoutID = id == 0 && message.Dedup == "" // it was resent after a lost response
	}
	if errors.Is(err, qserver.ErrNoBatch) {
		err = fmt.Errorf("%w (looked for %q)", err, message.forClient(t.queue).Batch)
	}

	result.IDs = []uint64{id}
	return result, cli.WithCode(memcachedExitCode(err), err)
}

// enqueueBatch sends one message at a time. In a pipeline, messages after a refused one could be stored, so there would
// be no line at which to resume.
func (t memcachedTarget) enqueueBatch(ctx context.Context, batch []byte) (all apitypes.Enqueued, err error) {
	for line := range bytes.Lines(batch) {
		var message newMessage
		if err := json.Unmarshal(line, &message); err != nil {
			return all, err
		}

		enqueued, err := t.enqueue(ctx, message)
		if err != nil {
			return all, err
		}
		all.IDs = append(all.IDs, enqueued.IDs...)
	}
	return all, nil
}

// bodyLimit leaves the check of a message's size to the server, whose memcached port does not tell its limit.
func (memcachedTarget) bodyLimit(context.Context) bodyLimit {
	return func() (int64, error) { return largestBody, nil }
}

// memcachedExitCode returns the exit code that the same failure has over HTTP.
func memcachedExitCode(err error) int {
	switch {
	case errors.Is(err, qserver.ErrInvalid):
		return cli.ExitUsage
	case errors.Is(err, qserver.ErrRefused) && !errors.Is(err, qserver.ErrUnknownOutcome):
		return cli.ExitNotDone
	}
	return cli.ExitUnavailable
}

// forClient converts m, whose flags have been validated, to a message of the client package.
func (m *newMessage) forClient(queue string) qserver.Message {
	converted := qserver.Message{
		Queue:      queue,
		Body:       m.Base64,
		Priority:   m.Priority,
		Dedup:      m.Dedup,
		Trace:      m.Trace,
		TTL:        givenDuration(m.TTL),
		Delay:      givenDuration(m.Delay),
		GroupLimit: clientGroupLimit(m.GroupLimit),
	}

	if m.Group != nil {
		converted.Group = *m.Group
	}
	if m.Key != nil {
		converted.Key = *m.Key
	}
	if m.Join != nil {
		converted.Batch = *m.Join
		if !strings.Contains(*m.Join, ":") {
			converted.Batch = queue + ":" + *m.Join
		}
	}
	return converted
}

// givenDuration parses the text of optionalDuration. To the client package, 0 means the queue's setting, so an explicit
// 0 becomes the shortest duration.
func givenDuration(text string) (duration time.Duration) {
	if text == "" {
		return 0
	}

	_ = value.Duration(&duration, 0, maxDelayOrTTL)(text) // the flag's parser has checked it
	return max(duration, time.Millisecond)
}

// clientGroupLimit converts the result of groupLimitFlag, which is empty if the flag was not given.
func clientGroupLimit(quoted json.RawMessage) qserver.GroupLimit {
	text := strings.Trim(string(quoted), `"`)
	switch text {
	case qserver.Ordered.String():
		return qserver.Ordered
	case qserver.Unlimited.String():
		return qserver.Unlimited
	}

	limit, _ := strconv.Atoi(text)
	return qserver.GroupLimit(limit)
}

package client

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
	"qserver/internal/apitypes"
)

func putCommand() cli.Command {
	return cli.Command{
		Name:  "put",
		Usage: "QUEUE [BODY] [flags]",
		Short: "enqueue messages",
		Help: `Enqueues a message. If BODY is omitted, reads it unmodified from standard input.

  qserver put mail '{"to": "ann@example.com"}'
  qserver put mail <job.json
  qserver put mail -lines <jobs.ndjson
  tail -n +1 -f jobs.ndjson | qserver put mail -lines

With -lines, lines are sent as they arrive. SIGTERM or Ctrl-C still sends the complete lines that
were read. After a signal or an error, put fails and names the line at which to resume.

A shell's "while read" skips a body without a line end, so let the worker add it back:

  qserver work mail -newline -- ./send-mail

With QSERVER_URL, put enqueues where that URL's workers take their jobs. In a job of qserver work,
-follow-up ensures this even if QSERVER_ADMIN or the configuration file names a server:

  qserver put mail -follow-up -dedup "welcome-$QSERVER_JOB_ID" ann@example.com
`,
		Run: put,
	}
}

// put implements qserver put. It enqueues one message, whose body is an operand or all of standard input. With -lines,
// it enqueues one for each line of standard input.
func put(ctx context.Context, args, environ []string, stdout, stderr io.Writer) error {
	flags, server, asJSON := queueFlags("put", `print JSON: {"ids": [17]}; with -lines, one object per batch`, environ)
	lines := flags.Bool("lines",
		"enqueue each line of standard input, without its LF or CRLF; strips a byte order mark and converts "+
			"UTF-16 to UTF-8; refuses CR-only line ends and a pretty-printed JSON array")
	raw := flags.Bool("raw", "with -lines: split at LF and keep all other bytes")
	followUp := flags.Bool("follow-up",
		"use QSERVER_URL, whatever else names a server; cannot be combined with "+
			"-lease, -flags, -callback or flags that select a server")
	var message newMessage
	message.registerFlags(flags)

	operands, err := cli.Parse(flags, args, "QUEUE", "[BODY]")
	if err != nil {
		return err
	}
	queue := operands[0]
	hasBody := len(operands) == 2

	if err := checkPutFlags(&message, *lines, hasBody); err != nil {
		return err
	}

	// A producer may create a queue of any name, and may lack the permission to look it up.
	newNameCheck(server, args, stderr).onTerminalOnly().warnAmbiguous(queue)

	var target putTarget
	if *followUp {
		target, err = newFollowUpTarget(flags, environ, queue)
	} else {
		target, queue, err = chooseTarget(ctx, flags, environ, server, queue, &message)
	}
	if err != nil {
		return err
	}
	if closer, ok := target.(io.Closer); ok {
		defer closer.Close()
	}

	if *lines {
		ctx, stop := cli.Stoppable(ctx)
		defer stop()

		sender := lineSender{
			target:   target,
			queue:    queue,
			template: message,
			raw:      *raw,
			asJSON:   *asJSON,
			stdout:   stdout,
			stderr:   stderr,
		}
		return sender.run(ctx, os.Stdin)
	}

	if hasBody {
		message.Base64 = bodyFromOperand(operands[1], stderr)
	} else {
		message.Base64, err = readBody(os.Stdin, target.bodyLimit(ctx))
		if err != nil {
			return err
		}
	}

	return putMessage(ctx, target, queue, message, *asJSON, stdout)
}

// chooseTarget returns the target for the queue that the user has typed, and the queue's name on the server. If that is
// the server of QSERVER_URL, it prefers the memcached port, which the workers' hosts can always reach.
func chooseTarget(
	ctx context.Context, flags *cli.Flags, environ []string, server *remote.Server, typed string, message *newMessage,
) (target putTarget, queue string, err error) {
	if err := server.FollowURL(parseApplication); err != nil {
		return nil, "", err
	}

	var join string
	if message.Join != nil {
		join, err = storedBatch(server, *message.Join)
	}
	queue, queueErr := server.StoredQueue(typed)
	if err := cmp.Or(queueErr, err); err != nil {
		return nil, "", err
	}

	if server.UsesURLLogin() && needsHTTP(flags) == "" && message.fitsMemcached(typed) {
		// Over HTTP, many lines share one request and one fsync.
		if inBulk := flags.Given("lines") && server.Verify(ctx) == nil; !inBulk {
			target, err = newMemcachedTarget(environ, typed)
			return target, queue, err
		}
	}

	if message.Join != nil {
		message.Join = &join
	}
	_, err = server.Nodes() // report unusable credentials before any input is consumed
	return httpTarget{server: server, queue: queue}, queue, err
}

// putTarget is the queue to which put sends its messages.
type putTarget interface {
	enqueue(ctx context.Context, message newMessage) (putResult, error)

	// enqueueBatch enqueues the messages of batch, which is NDJSON, up to the first that fails. It returns the IDs of
	// those that are known to be stored, even if it also returns an error.
	enqueueBatch(ctx context.Context, batch []byte) (apitypes.Enqueued, error)

	bodyLimit(ctx context.Context) bodyLimit
}

// putResult is the result of enqueuing one message.
type putResult struct {
	apitypes.Enqueued
	storedWithoutID bool // the ID is 0 because it is unknown, and not because the message was dropped
}

// httpTarget is a queue that is reached through a server's HTTP port.
type httpTarget struct {
	server *remote.Server
	queue  string
}

func (t httpTarget) enqueue(ctx context.Context, message newMessage) (enqueued putResult, err error) {
	err = t.server.Send(ctx, http.MethodPost, queuePath(t.queue, "messages"), message, &enqueued)
	return enqueued, err
}

func (t httpTarget) enqueueBatch(ctx context.Context, batch []byte) (enqueued apitypes.Enqueued, err error) {
	err = postLines(ctx, t.server, queuePath(t.queue, "messages"), batch, &enqueued)
	if refused, ok := errors.AsType[*remote.RefusedError](err); ok {
		enqueued.IDs = refused.IDs // the lines before the refused one were stored
	}
	return enqueued, err
}

// postLines sends NDJSON to the server, and decodes the response into answer.
func postLines(ctx context.Context, server *remote.Server, uri string, lines []byte, answer any) error {
	response, err := server.Open(ctx, http.MethodPost, uri, "application/x-ndjson", lines)
	if err != nil {
		return err
	}
	defer response.Body.Close()

	if err := json.NewDecoder(response.Body).Decode(answer); err != nil {
		return cli.WithCode(cli.ExitUnavailable, fmt.Errorf("cannot read the server's response: %w", err))
	}
	return nil
}

func (t httpTarget) bodyLimit(ctx context.Context) bodyLimit {
	return newBodyLimit(ctx, t.server, t.queue)
}

// checkPutFlags returns a usage error if a message's options, -lines and BODY do not go together.
func checkPutFlags(message *newMessage, lines, hasBody bool) error {
	switch {
	case lines && hasBody:
		return cli.UsageError("put: give BODY or -lines, not both")
	case lines && message.Dedup != "":
		return cli.UsageError("put: -dedup with -lines would keep only the first line")
	case lines && message.Key != nil:
		return cli.UsageError("put: -key with -lines would keep only one line")
	case message.Unique && message.Key == nil:
		return cli.UsageError("put: -unique needs -key")
	case lines && message.Callback != nil:
		return cli.UsageError("put: a batch has one callback; use -lines with -join to add its members")
	case message.Callback != nil && message.Join != nil:
		return cli.UsageError("put: give -callback or -join, not both")
	case message.Idle != "" && message.Callback == nil:
		return cli.UsageError("put: -idle needs -callback")
	case message.Join != nil && message.Key != nil && !message.Unique:
		return cli.UsageError("put: -join with -key needs -unique, because a member cannot replace a job")
	}
	return nil
}

// bodyFromOperand returns BODY as it is, with a warning if the user may have meant standard input.
func bodyFromOperand(operand string, stderr io.Writer) []byte {
	if operand == "-" {
		fmt.Fprintln(stderr, `qserver: warning: the body is the character "-"; to enqueue standard input, omit BODY`)
	}
	return []byte(operand)
}

// putMessage enqueues one message and prints the result.
func putMessage(
	ctx context.Context, target putTarget, queue string, message newMessage, asJSON bool, stdout io.Writer,
) error {
	response, err := target.enqueue(ctx, message)
	if err != nil {
		return err
	}

	outcome := message.describeOutcome(queue, response)
	if asJSON {
		err = json.NewEncoder(stdout).Encode(response)
	} else {
		_, err = fmt.Fprintln(stdout, outcome)
	}
	return wrapPrintError(outcome, err)
}

// describeOutcome tells the user whether the server has enqueued the message, or has dropped it as a duplicate.
func (m *newMessage) describeOutcome(queue string, response putResult) string {
	name := cli.Quoted(queue)
	enqueued := len(response.IDs) == 1 && response.IDs[0] != 0

	switch {
	case m.Callback != nil && m.Dedup != "":
		return "batch " + cli.Quoted(queue+":"+*m.Callback) + " opened, now or earlier with this -dedup ID"
	case m.Callback != nil:
		return "batch " + cli.Quoted(queue+":"+*m.Callback) + " opened"
	case enqueued:
		return fmt.Sprintf("message %d enqueued in %s", response.IDs[0], name)
	case response.storedWithoutID && m.Dedup != "":
		return "message enqueued in " + name + ", now or earlier with this -dedup ID"
	case response.storedWithoutID:
		return "message enqueued in " + name
	case !m.Unique:
		return name + " already received a message with this -dedup ID: nothing was enqueued"
	case m.Dedup == "":
		return name + " already has a message with this -key: nothing was enqueued"
	}
	return name + " already has a message with this -key, or received this -dedup ID: nothing was enqueued"
}

// wrapPrintError adds an outcome to the error from printing it, so that the user does not enqueue the messages again.
// It returns nil if err is nil.
func wrapPrintError(outcome string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s, but the result could not be printed: %w", outcome, err)
}

package client

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
	"qserver/internal/apitypes"
)

func cancelCommand() cli.Command {
	return cli.Command{
		Name:  "cancel",
		Usage: "QUEUE KEY [flags]",
		Short: "delete one job",
		Help: `Deletes the ready and delayed messages that were enqueued with a job key. A running job continues
unless you pass -running. Fails if nothing was canceled.

  qserver put sync '{"user": 9}' -key user9 -delay 30s
  qserver cancel sync user9
  qserver cancel sync user9 -running
  qserver cancel sync -id 17

A worker learns of the cancellation when it next extends the job's lease. The job's key and group
slot are free at once, although its handler may still be running.
`,
		Run: cancelJob,
	}
}

// cancelJob implements qserver cancel, which deletes a queue's messages that have a given job key or ID.
func cancelJob(ctx context.Context, args, environ []string, stdout, _ io.Writer) error {
	flags, server, asJSON := queueFlags("cancel", `print JSON: {"canceled": 1}`, environ)
	running := flags.Bool("running", "also cancel a running job")
	var ids []uint64
	flags.Func("id", "ID", "",
		"instead of KEY: cancel this message, whether it is waiting or running; needs the permission maintain",
		messageIDsFlag(&ids))

	operands, err := parseQueueArgs(flags, server, args, "QUEUE", "[KEY]")
	if err != nil {
		return err
	}

	queue := operands[0]
	hasKey := len(operands) > 1
	var answer apitypes.Canceled
	switch {
	case ids == nil && !hasKey:
		return cli.UsageError("cancel: KEY is missing (qserver cancel -help)")
	case ids == nil:
		answer, err = cancelByKey(ctx, server, queue, operands[1], *running)
	case hasKey || len(ids) > 1:
		return cli.UsageError("cancel: give either KEY or one -id (qserver cancel -help)")
	default:
		answer, err = cancelByID(ctx, server, queue, ids[0])
	}
	if err != nil {
		return err
	}

	if *asJSON {
		return json.NewEncoder(stdout).Encode(answer)
	}
	noun := cli.Plural(answer.Canceled, "message")
	_, err = fmt.Fprintf(stdout, "%d %s canceled in %s\n", answer.Canceled, noun, cli.Quoted(queue))
	return err
}

// cancelByKey cancels the jobs with a key.
func cancelByKey(
	ctx context.Context, server *remote.Server, queue, key string, running bool,
) (answer apitypes.Canceled, err error) {
	// Validate KEY with the parser that other commands use for -key.
	if err := nameFlag(new(*string))(key); err != nil {
		return answer, cli.UsageError("cancel: KEY: %w", err)
	}

	uri := keyPath(queue, key)
	if running {
		uri = withQuery(uri, url.Values{"running": {"true"}})
	}
	err = server.Send(ctx, http.MethodDelete, uri, nil, &answer)

	if !running && remote.RefusedAs(err, apitypes.CodeNotFound) {
		return answer, fmt.Errorf("%w; if the job is running, add -running", err)
	}
	return answer, err
}

// cancelByID cancels a running or waiting message.
func cancelByID(
	ctx context.Context, server *remote.Server, queue string, id uint64,
) (answer apitypes.Canceled, err error) {
	runningPath := queuePath(queue, fmt.Sprint("running/", id))
	err = server.Send(ctx, http.MethodDelete, runningPath, nil, &answer)
	if !remote.RefusedAs(err, apitypes.CodeNotFound) {
		return answer, err
	}

	// A waiting message may be only on disk, where it takes a bulk action to find it.
	request := bulkRequest{Do: "delete", State: apitypes.Live, IDs: []uint64{id}}
	action, err := runAction(ctx, server, queuePath(queue, "actions"), &request, cli.NewProgress(io.Discard))
	switch {
	case err != nil:
		return answer, err
	case action.Done > 0:
		return apitypes.Canceled{Canceled: 1, Running: true}, confirmDeletion(ctx, server, runningPath)
	case action.Error != "" || action.Failed > 0:
		return answer, request.incompleteError(server.TypedName(queue), action)
	}

	err = fmt.Errorf("there is no waiting or running message %d in %s", id, cli.Quoted(queue))
	return answer, cli.WithCode(cli.ExitNotDone, err)
}

// confirmDeletion waits until a message's deletion by an action is as durable as an enqueue. An action reports its
// progress before the fsync, and does not wait for slaves. A cancellation waits for both, even if it finds nothing.
func confirmDeletion(ctx context.Context, server *remote.Server, runningPath string) error {
	err := server.Send(ctx, http.MethodDelete, runningPath, nil, new(apitypes.Canceled))
	if err == nil || remote.RefusedAs(err, apitypes.CodeNotFound) {
		return nil
	}
	return fmt.Errorf("the message was deleted, but may return after a crash or failover: %w", err)
}

// keyPath returns the API path and query that address the messages with a job key in queue.
func keyPath(queue, key string) string {
	return withQuery(queuePath(queue, "keys"), url.Values{"key": {key}})
}

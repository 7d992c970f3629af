package client

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"

	"qserver/cmd/qserver/cli"
	"qserver/internal/apitypes"
)

func cancelCommand() cli.Command {
	return cli.Command{
		Name:  "cancel",
		Usage: "QUEUE KEY [flags]",
		Short: "delete the waiting message with a job key",
		Help: `Deletes the ready and delayed messages that were enqueued with a job key. A running job continues.
Fails if no message with the key is waiting.

  qserver put sync '{"user": 9}' -key user9 -delay 30s
  qserver cancel sync user9

` + serverHelp + `  -json            print JSON: {"canceled": 1}
`,
		Run: cancelJob,
	}
}

// cancelJob implements qserver cancel, which deletes a queue's ready and delayed messages that have a given job key.
func cancelJob(ctx context.Context, args, environ []string, stdout, _ io.Writer) error {
	flags, server, asJSON := commonFlags("cancel", environ)
	operands, err := cli.Parse(flags, args, "QUEUE", "KEY")
	if err != nil {
		return err
	}

	// Validate KEY with the parser that other commands use for -key.
	var key *string
	if err := nameFlag(&key)(operands[1]); err != nil {
		return cli.UsageError("cancel: KEY: %w", err)
	}

	queue := operands[0]
	raw, err := requestJSON(ctx, server, http.MethodDelete, keyPath(queue, *key), nil)
	if err != nil {
		return err
	}
	if *asJSON {
		return json.NewEncoder(stdout).Encode(raw)
	}

	var answer apitypes.Canceled
	if err := json.Unmarshal(raw, &answer); err != nil {
		return err
	}

	noun := cli.Plural(answer.Canceled, "message")
	_, err = fmt.Fprintf(stdout, "%d %s canceled in %s\n", answer.Canceled, noun, cli.Quoted(queue))
	return err
}

// keyPath returns the API path and query that address the messages with a job key in queue.
func keyPath(queue, key string) string {
	return withQuery(queuePath(queue, "keys"), url.Values{"key": {key}})
}

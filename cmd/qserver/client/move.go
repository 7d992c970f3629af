package client

import (
	"context"
	"io"

	"qserver/cmd/qserver/cli"
	"qserver/internal/apitypes"
)

func moveCommand() cli.Command {
	return cli.Command{
		Name:  "move",
		Usage: "QUEUE TO [flags]",
		Short: "move messages between queues",
		Help: `Moves ready messages from QUEUE to the queue TO, preserving their order. Shows a preview and
asks for confirmation first, and then says what remains in other states. With -group-limit, TO may
be QUEUE itself: its ready, delayed and reserved messages then get the new limit in place.

  qserver move mail mail.slow -filter newsletter
  qserver move mail mail.slow -group tenant42
  qserver move billing billing -group-limit 1
`,
		Run: move,
	}
}

// move implements qserver move, which moves messages to another queue, or changes their group limit in place.
func move(ctx context.Context, args, environ []string, stdout, stderr io.Writer) error {
	flags, bulk := bulkFlags("move", "print JSON, as in /api/v1", environ, stdout, stderr)
	request := bulkRequest{Do: "move"}
	flags.StringVar(&request.State, "state", "ready|delayed|dead", "ready", "select messages in this state")
	request.registerErrorFlag(flags, "dead letters", "dead")
	request.registerFlags(flags)
	flags.Func("group-limit", "NUMBER|ordered|none", "",
		"give the messages that have a group this limit", groupLimitFlag(&request.GroupLimit))

	operands, err := bulk.parse(flags, args, "QUEUE", "TO")
	if err != nil {
		return err
	}

	bulk.queue = operands[0]
	request.To = operands[1]

	setsLimitInPlace := request.GroupLimit != nil && request.To == bulk.queue
	if setsLimitInPlace && !flags.Given("state") {
		request.State = apitypes.Live // ready, delayed and reserved
	}
	return bulk.run(ctx, &request)
}

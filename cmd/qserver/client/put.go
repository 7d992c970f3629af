package client

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"

	"qserver/cmd/qserver/cli"
	"qserver/internal/apitypes"
)

func putCommand() cli.Command {
	return cli.Command{
		Name:  "put",
		Usage: "QUEUE [BODY] [flags]",
		Short: "enqueue a message, or one per line of input",
		Help: `Enqueues a message. If BODY is omitted, reads it unmodified from standard input.

  qserver put mail '{"to": "ann@example.com"}'
  qserver put mail <job.json
  qserver put mail -lines <jobs.ndjson
  tail -n +1 -f jobs.ndjson | qserver put mail -lines

With -lines, lines are sent as they arrive. SIGTERM or Ctrl-C still sends the complete lines that
were read. After a signal or an error, put fails and names the line at which to resume.

  -lines           enqueue each line of standard input, without its LF or CRLF; strips a byte
                   order mark and converts UTF-16 to UTF-8; refuses CR-only line ends and a
                   pretty-printed JSON array
  -raw             with -lines: split at LF and keep all other bytes
  -delay DURATION  delay delivery by this long
  -priority NUMBER
                   lower numbers are delivered first
  -ttl DURATION    expire the message after this long
  -lease DURATION  lease duration for each delivery
  -trace TEXT      correlation ID to show with the message
  -dedup ID        ignore repeats of this ID within the queue's dedup_window
  -group NAME      message group; groups share the queue's workers fairly
  -group-limit NUMBER|ordered|none
                   how many of the group's messages may be reserved at once
  -key KEY         job key: replace the waiting message that has it, if any
  -unique          with -key: enqueue nothing while a waiting or running message has the key
  -flags NUMBER    memcached client flags, which describe the body's encoding
` + serverHelp + `  -json            print JSON: {"ids": [17]}; with -lines, one object per batch
`,
		Run: put,
	}
}

// newMessage is a message to enqueue. Its body is always sent in the Base64 field, because it need not be text.
type newMessage apitypes.NewMessage

func (m *newMessage) declare(flags *flag.FlagSet) {
	flags.Func("priority", "", optionalNumber(&m.Priority))
	flags.Func("flags", "", cli.Number(&m.Flags, 0))
	flags.Func("group", "", nameFlag(&m.Group))
	flags.Func("key", "", nameFlag(&m.Key))
	flags.BoolVar(&m.Unique, "unique", false, "")
	flags.Func("group-limit", "", limitFlag(&m.GroupLimit))
	for name, value := range map[string]*string{"delay": &m.Delay, "ttl": &m.TTL, "lease": &m.Lease, "trace": &m.Trace, "dedup": &m.Dedup} {
		flags.StringVar(value, name, "", "")
	}
}

// optionalNumber returns a parser for a numeric flag without a default. *to stays nil unless the flag is given.
func optionalNumber(to **uint32) func(string) error {
	return func(text string) error {
		*to = new(uint32)
		return cli.Number(*to, 0)(text)
	}
}

func put(ctx context.Context, args, environ []string, stdout, stderr io.Writer) error {
	flags, r, asJSON := commonFlags("put", environ)
	lines := flags.Bool("lines", false, "")
	raw := flags.Bool("raw", false, "")
	var m newMessage
	m.declare(flags)
	operands, err := cli.Parse(flags, args, "QUEUE", "[BODY]")
	switch {
	case err != nil:
		return err
	case *lines && len(operands) == 2:
		return cli.UsageError("put: give BODY or -lines, not both")
	case *lines && m.Dedup != "":
		return cli.UsageError("put: -dedup with -lines would keep only the first line")
	case *lines && m.Key != nil:
		return cli.UsageError("put: -key with -lines would keep only one line")
	case *lines:
		ctx, stop := cli.Stoppable(ctx)
		defer stop()
		sender := lineSender{
			server:   r,
			queue:    operands[0],
			template: m,
			raw:      *raw,
			asJSON:   *asJSON,
			stdout:   stdout,
			stderr:   stderr,
		}
		return sender.run(ctx, os.Stdin)
	case len(operands) == 2:
		m.Base64 = []byte(operands[1])
	default:
		if m.Base64, err = readBody(os.Stdin, newBodyLimit(ctx, r, operands[0])); err != nil {
			return err
		}
	}
	var answer apitypes.Enqueued
	if err := r.Send(ctx, http.MethodPost, queuePath(operands[0], "messages"), m, &answer); err != nil {
		return err
	}
	if *asJSON {
		return json.NewEncoder(stdout).Encode(answer)
	}
	text := cli.Quoted(operands[0]) + " already received a message with this -dedup ID: nothing was enqueued"
	if m.Unique && m.Dedup == "" {
		text = cli.Quoted(operands[0]) + " already has a message with this -key: nothing was enqueued"
	} else if m.Unique {
		text = cli.Quoted(operands[0]) + " already has a message with this -key, or received this -dedup ID: nothing was enqueued"
	}
	if len(answer.IDs) == 1 && answer.IDs[0] != 0 {
		text = fmt.Sprintf("message %d enqueued in %s", answer.IDs[0], cli.Quoted(operands[0]))
	}
	_, err = fmt.Fprintln(stdout, text)
	return err
}

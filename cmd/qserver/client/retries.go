package client

import (
	"context"
	"fmt"
	"io"
	"net/url"
	"strconv"
	"strings"
	"time"

	"qserver/cmd/qserver/cli"
	"qserver/internal/apitypes"
)

func retriesCommand() cli.Command {
	return cli.Command{
		Name:  "retries",
		Usage: "[QUEUE] [flags]",
		Short: "list and manage jobs that wait for another attempt",
		Help: `Groups the messages that are waiting out a backoff by error, most frequent first. Each row shows the
highest upcoming attempt and the next due time. A count that ends in + is a lower bound.

  qserver retries                                errors in all queues
  qserver retries mail -messages                 each message, with its error and due time
  qserver retries mail -error 'HTTP 503' -now    retry them without waiting
  qserver retries mail -error 'HTTP 404' -bury   make them dead letters

  -messages        print messages instead of error groups
  -now             make the messages ready, keeping their attempt counts
  -bury            make the messages dead letters, after confirmation
  -delete          delete the messages, after confirmation
  -yes             skip confirmation
  -error TEXT      only messages with this complete error, as sent by the worker or as listed
  -filter TEXT     only messages whose body, error or trace contains TEXT
  -group NAME      only messages of this message group
  -id ID,ID…       only these messages
  -rate NUMBER     maximum messages per second (unlimited)
  -n NUMBER        maximum number of errors or messages to list; 0 for all (0)
` + serverHelp + `  -json            print JSON, as in /api/v1; messages are printed one per line
`,
		Run: retries,
	}
}

func retries(ctx context.Context, args, environ []string, stdout, stderr io.Writer) error {
	flags, r, asJSON := commonFlags("retries", environ)
	body := actionBody{State: apitypes.Retrying}
	body.declare(flags)
	actions := map[string]*bool{"redrive": flags.Bool("now", false, ""), "bury": flags.Bool("bury", false, ""), "delete": flags.Bool("delete", false, "")}
	messages, yes, n := flags.Bool("messages", false, ""), flags.Bool("yes", false, ""), 0
	flags.Func("n", "", cli.Number(&n, 0))
	operands, err := cli.Parse(flags, args, "[QUEUE]")
	if err != nil {
		return err
	}
	for do, given := range actions {
		if !*given {
			continue
		}
		if body.Do != "" || *messages || n > 0 {
			return cli.UsageError("retries: -now, -bury and -delete cannot be combined with each other, -messages or -n")
		}
		body.Do = do
	}
	query, found := body.query(), 0
	switch {
	case body.Do == "" && !*messages && len(query) == 1:
		uri := "/api/v1/retries"
		if len(operands) == 1 {
			uri = queuePath(operands[0], "retries")
		}
		var groups []apitypes.RetryGroup
		if groups, err = listOrPrint[apitypes.RetryGroup](ctx, r, uri, "retries", n, *asJSON, stdout); err == nil && len(groups) > 0 {
			return writeRetries(cli.NewScreen(stdout, environ), groups)
		}
	case len(operands) == 0:
		return cli.UsageError("retries: name a QUEUE to list or change messages (qserver retries -help)")
	case body.Do != "":
		return body.run(ctx, r, operands[0], body.Do != "redrive" && !*yes, *asJSON, stdout, stderr)
	default:
		if err := checkGroupFilter(ctx, r, body.Filter.Group); err != nil {
			return err
		}
		found, err = writeMessages(ctx, r, operands[0], query, n, *asJSON, stdout)
	}
	if err == nil && found == 0 && !*asJSON {
		_, err = fmt.Fprintln(stdout, "no retries found")
	}
	return err
}

// query selects the messages of b in a list or a count.
func (b *actionBody) query() url.Values {
	query := url.Values{"state": {b.State}}
	if b.Filter.Error != nil {
		query.Set("error", *b.Filter.Error)
	}
	if b.Filter.Text != "" {
		query.Set("filter", b.Filter.Text)
	}
	if b.Filter.Group != nil {
		query.Set("group", *b.Filter.Group)
	}
	var ids []string
	for _, id := range b.IDs {
		ids = append(ids, strconv.FormatUint(id, 10))
	}
	if ids != nil {
		query.Set("id", strings.Join(ids, ","))
	}
	return query
}

func writeRetries(s cli.Screen, groups []apitypes.RetryGroup) error {
	t := cli.NewTable(">messages", ">attempt", "next due", ">sample", "queue", "~error")
	for _, g := range groups {
		count := fmt.Sprint(g.Count)
		if g.Partial {
			count += "+"
		}
		t.Row(count, fmt.Sprint(g.Attempt), g.NextDue.Local().Format(time.DateTime), fmt.Sprint(g.Sample), cli.Quoted(g.Queue), groupText(g.Class, g.Error))
	}
	return t.Write(s)
}

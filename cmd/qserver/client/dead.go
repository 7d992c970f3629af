package client

import (
	"context"
	"fmt"
	"io"
	"net/url"
	"time"

	"qserver/cmd/qserver/cli"
	"qserver/internal/apitypes"
)

func deadCommand() cli.Command {
	return cli.Command{
		Name:  "dead",
		Usage: "[QUEUE] [flags]",
		Short: "list dead letters and their errors",
		Help: `A message becomes a dead letter when it reaches max_deliveries (see qserver help set) or a worker
marks it dead. Dead letters are kept but not delivered. This command groups them by error, most
frequent first, replacing numbers and IDs with ‹n› and paths with ‹path›. The column "one of them"
holds a sample ID to use with -id.

  qserver dead                 errors in all queues
  qserver dead mail            errors in one queue
  qserver dead mail -messages  each dead letter, with its body and original error

Use qserver redrive QUEUE to retry them.

  -messages        print messages instead of error groups
  -error TEXT      only messages with this complete error
  -group NAME      only messages of this message group
  -id ID,ID…       only these messages
  -n NUMBER        maximum number of errors or messages; 0 for all (0)
` + serverHelp + `  -json            print JSON, as in /api/v1; messages are printed one per line
`,
		Run: dead,
	}
}

func dead(ctx context.Context, args, environ []string, stdout, _ io.Writer) error {
	flags, r, asJSON := commonFlags("dead", environ)
	messages := flags.Bool("messages", false, "")
	query := url.Values{"state": {"dead"}}
	flags.Func("error", "", func(text string) error { query.Set("error", text); return nil })
	var group *string
	flags.Func("group", "", nameFlag(&group))
	var ids []uint64
	flags.Func("id", "", func(list string) error { query.Set("id", list); return messageIDs(&ids)(list) })
	n := 0
	flags.Func("n", "", cli.Number(&n, 0))
	operands, err := cli.Parse(flags, args, "[QUEUE]")
	if err != nil {
		return err
	}
	if group != nil {
		query.Set("group", *group)
	}
	if *messages || len(query) > 1 {
		if len(operands) != 1 {
			return cli.UsageError("dead: expected one QUEUE with -messages, -error, -group or -id (qserver dead -help)")
		}
		if err := checkGroupFilter(ctx, r, group); err != nil {
			return err
		}
		found, err := writeMessages(ctx, r, operands[0], query, n, *asJSON, stdout)
		if err == nil && found == 0 && !*asJSON {
			_, err = fmt.Fprintf(stdout, "no dead message in %s matches\n", cli.Quoted(operands[0]))
		}
		return err
	}
	uri, whose := "/api/v1/errors", ""
	if len(operands) == 1 {
		uri, whose = queuePath(operands[0], "errors"), " in "+cli.Quoted(operands[0])
	}
	groups, err := listOrPrint[apitypes.ErrorGroup](ctx, r, uri, "errors", n, *asJSON, stdout)
	if err != nil || *asJSON {
		return err
	}
	if len(groups) == 0 {
		_, err := fmt.Fprintf(stdout, "no dead messages%s\n", whose)
		return err
	}
	return writeErrors(cli.NewScreen(stdout, environ), groups)
}

func writeErrors(s cli.Screen, groups []apitypes.ErrorGroup) error {
	t := cli.NewTable(">messages", "first", "last", ">one of them", "queue", "~error")
	for _, g := range groups {
		t.Row(fmt.Sprint(g.Count), g.First.Local().Format(time.DateTime), g.Last.Local().Format(time.DateTime), fmt.Sprint(g.Sample), cli.Quoted(g.Queue),
			groupText(g.Class, g.Error))
	}
	return t.Write(s)
}

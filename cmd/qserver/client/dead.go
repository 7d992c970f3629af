package client

import (
	"context"
	"fmt"
	"io"
	"time"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
	"qserver/internal/apitypes"
)

func deadCommand() cli.Command {
	return cli.Command{
		Name:  "dead",
		Usage: "[QUEUE] [flags]",
		Short: "list dead letters",
		Help: `A message becomes a dead letter when it reaches max_deliveries (see qserver help set) or a worker
marks it dead. Dead letters are kept but not delivered. This command groups them by error, most
frequent first, replacing numbers and IDs with ‹n› and paths with ‹path›. The column "one of them"
holds a sample ID to use with -id. If several job classes share an error, each is listed below it.

  qserver dead                 errors in all queues
  qserver dead mail            errors in one queue
  qserver dead mail -messages  each dead letter, with its body and original error

Use qserver redrive QUEUE to retry them.
`,
		Run: dead,
	}
}

// dead implements qserver dead, which lists dead letters, either one by one or grouped by error.
func dead(ctx context.Context, args, environ []string, stdout, stderr io.Writer) error {
	flags, server, asJSON := queueFlags("dead",
		"print JSON, as in /api/v1; messages are printed one per line", environ)
	listMessages := flags.Bool("messages", "print messages instead of error classes")
	selected := bulkRequest{State: "dead"}
	selected.registerErrorFlag(flags, "dead letters", "dead")
	selected.registerJobFlags(flags)
	selected.registerGroupFlag(flags)
	selected.registerBatchFlag(flags)
	selected.registerIDFlag(flags)

	var limit int
	flags.Func("n", "NUMBER", "0", "maximum number of errors or messages; 0 for all", cli.Number(&limit, 0))

	operands, err := parseQueueArgs(flags, server, args, "[QUEUE]")
	if err != nil {
		return err
	}

	// List single messages on request, or for a filter such as -search, which cannot be applied to the groups.
	if *listMessages || selected.hasPerMessageFilter() {
		if len(operands) != 1 {
			return cli.UsageError(
				"dead: expected one QUEUE with -messages, -error, -search, -group, -batch or -id (qserver dead -help)")
		}
		return selected.listDeadMessages(ctx, server, operands[0], limit, *asJSON, stdout, stderr)
	}

	// Otherwise print one row for each error.
	query := errorQuery{endpoint: "errors", queues: operands, class: selected.Filter.Class, limit: limit}
	list, err := fetchErrorGroups(ctx, server, query, stderr)
	if err != nil {
		return err
	}
	if *asJSON {
		return list.writeJSON(stdout)
	}
	return writeDeadGroups(cli.NewScreen(stdout, environ), list, query)
}

// listDeadMessages prints up to limit dead letters that b selects in queue, or says that none matches.
func (b *bulkRequest) listDeadMessages(
	ctx context.Context, server *remote.Server, queue string, limit int, asJSON bool, stdout, stderr io.Writer,
) error {
	found, err := b.writeSelected(ctx, server, queue, limit, asJSON, stdout, stderr)
	if err != nil {
		return err
	}
	if found > 0 || asJSON {
		return nil
	}

	_, err = fmt.Fprintf(stdout, "no dead message in %s matches\n", cli.Quoted(queue))
	b.hintWiderSearch(stderr)
	return err
}

// writeDeadGroups prints the errors that query has found as a table, or says that there are none.
func writeDeadGroups(screen cli.Screen, list errorList, query errorQuery) error {
	groups, err := remote.Decode[apitypes.ErrorGroup](list.rows)
	if err != nil {
		return err
	}

	if len(groups) == 0 {
		scopeText := ofClassText(query.class)
		if len(query.queues) == 1 {
			scopeText += " in " + cli.Quoted(query.queues[0])
		}
		_, err := fmt.Fprintf(screen, "no dead messages%s\n", scopeText)
		return err
	}

	return writeErrors(screen, groups, query.class)
}

// writeErrors prints a table of messages grouped by error. class is the selected job class, or nil for all.
func writeErrors(screen cli.Screen, groups []apitypes.ErrorGroup, class *string) error {
	table := cli.NewTable(">messages", "first", "last", ">one of them", "queue", "error") // > aligns right
	for _, group := range groups {
		countIsPartial := class != nil && group.ClassesPartial
		count := lowerBoundText(group.Count, countIsPartial)
		first := group.First.Local().Format(time.DateTime)
		last := group.Last.Local().Format(time.DateTime)
		sampleID := sampleText(group.Sample, group.Breakdown, class)

		leadingCells := []string{count, first, last, sampleID, cli.Quoted(group.Queue)}
		addErrorRows(table, group.Error, group.Breakdown, class, leadingCells...)
	}

	return table.Write(withoutWidthLimit(screen))
}

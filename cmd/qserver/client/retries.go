package client

import (
	"context"
	"fmt"
	"io"
	"slices"
	"time"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
	"qserver/internal/apitypes"
)

func retriesCommand() cli.Command {
	return cli.Command{
		Name:  "retries",
		Usage: "[QUEUE] [flags]",
		Short: "manage waiting retries",
		Help: `Groups the messages that are waiting out a backoff or an outage by error, most frequent first.
Each row shows the highest upcoming attempt and the next due time. A count that ends in + is a
lower bound.

  qserver retries                                errors in all queues
  qserver retries mail -messages                 each message, with its error and due time
  qserver retries mail -filter 'HTTP 503' -now   retry those that contain this text, now
  qserver retries mail -error 'HTTP 404' -bury   make those with exactly this error dead letters
`,
		Run: retries,
	}
}

// retries implements qserver retries, for the failed messages that wait for another attempt. With -now, -bury or
// -delete, it changes them. Otherwise it lists them, either one by one or grouped by error.
func retries(ctx context.Context, args, environ []string, stdout, stderr io.Writer) error {
	flags, bulk := bulkFlags("retries",
		"print JSON, as in /api/v1; messages are printed one per line", environ, stdout, stderr)
	request := bulkRequest{State: apitypes.Retrying}
	actionFlags := map[string]*bool{ // by the action's name in the API
		"redrive": flags.Bool("now", "make the messages ready, keeping their attempt counts"),
		"bury":    flags.Bool("bury", "make the messages dead letters, after confirmation"),
		"delete":  flags.Bool("delete", "delete the messages, after confirmation"),
	}
	listMessages := flags.Bool("messages", "print messages instead of error classes")
	request.registerErrorFlag(flags, "messages", "retries")
	request.registerFlags(flags)
	var limit int
	flags.Func("n", "NUMBER", "0", "maximum number of errors or messages to list; 0 for all", cli.Number(&limit, 0))

	operands, err := bulk.parse(flags, args, "[QUEUE]")
	if err != nil {
		return err
	}

	hasListFlags := *listMessages || limit > 0
	request.Do, err = chosenRetryAction(actionFlags, hasListFlags)
	if err != nil {
		return err
	}
	hasAction := request.Do != ""
	if bulk.dryRun && !hasAction {
		return cli.UsageError("retries: -dry-run needs the action to preview: add -now, -bury or -delete")
	}

	// A filter such as -search implies -messages, because it cannot be applied to the groups.
	wantsMessages := *listMessages || request.hasPerMessageFilter()
	needsQueue := hasAction || wantsMessages
	if needsQueue && len(operands) == 0 {
		return cli.UsageError("retries: name a QUEUE to list or change messages (qserver retries -help)")
	}

	if hasAction {
		bulk.queue = operands[0]
		if request.Do == "redrive" { // only -bury and -delete ask for confirmation
			bulk.yes = true
		}
		return bulk.run(ctx, &request)
	}

	if wantsMessages {
		return listRetryMessages(ctx, bulk, &request, operands[0], limit)
	}

	query := errorQuery{endpoint: "retries", queues: operands, class: request.Filter.Class, limit: limit}
	return listRetryErrors(ctx, bulk, &request, query, environ)
}

// chosenRetryAction returns the action whose flag was given, or "" if there is none. It returns a usage error if there
// are several, or if an action is combined with a flag for listing.
func chosenRetryAction(actionFlags map[string]*bool, hasListFlags bool) (string, error) {
	chosen := ""
	for action, given := range actionFlags {
		if !*given {
			continue
		}

		if chosen != "" || hasListFlags {
			return "", cli.UsageError(
				"retries: -now, -bury and -delete cannot be combined with each other, -messages or -n")
		}
		chosen = action
	}
	return chosen, nil
}

// listRetryMessages prints up to limit of the selected messages, or all for 0.
func listRetryMessages(ctx context.Context, bulk *bulkCommand, request *bulkRequest, queue string, limit int) error {
	found, err := request.writeSelected(ctx, bulk.server, queue, limit, bulk.asJSON, bulk.stdout, bulk.stderr)
	if err != nil {
		return err
	}

	if found == 0 && !bulk.asJSON {
		return writeNoRetries(request, bulk.stdout, bulk.stderr)
	}
	return nil
}

// listRetryErrors prints one row for each error that query finds.
func listRetryErrors(
	ctx context.Context, bulk *bulkCommand, request *bulkRequest, query errorQuery, environ []string,
) error {
	list, err := fetchErrorGroups(ctx, bulk.server, query, bulk.stderr)
	if err != nil {
		return err
	}
	if bulk.asJSON {
		return list.writeJSON(bulk.stdout)
	}

	groups, err := remote.Decode[apitypes.RetryGroup](list.rows)
	if err != nil {
		return err
	}
	if len(groups) == 0 {
		return writeNoRetries(request, bulk.stdout, bulk.stderr)
	}

	err = writeRetries(cli.NewScreen(bulk.stdout, environ), groups, request.Filter.Class)
	if slices.ContainsFunc(groups, func(group apitypes.RetryGroup) bool { return group.Error == "" }) {
		fmt.Fprintln(bulk.stderr, frameworkRetriesHint)
	}
	return err
}

// frameworkRetriesHint explains a retry that is not listed, or that has no error.
const frameworkRetriesHint = "for the errors of a framework's own retries, run qserver failures"

// writeNoRetries says that no retries were found and, after a search, how to widen it.
func writeNoRetries(selected *bulkRequest, stdout, stderr io.Writer) error {
	_, err := fmt.Fprintln(stdout, "no retries found")
	fmt.Fprintln(stderr, frameworkRetriesHint)
	selected.hintWiderSearch(stderr)
	return err
}

// writeRetries prints a table of retries grouped by error. class is the selected job class, or nil for all.
func writeRetries(screen cli.Screen, groups []apitypes.RetryGroup, class *string) error {
	table := cli.NewTable(">messages", ">attempt", "next due", ">sample", "queue", "error")
	for _, group := range groups {
		classCountIsPartial := class != nil && group.ClassesPartial
		count := lowerBoundText(group.Count, group.Partial || classCountIsPartial)
		nextDue := group.NextDue.Local().Format(time.DateTime)
		sampleID := sampleText(group.Sample, group.Breakdown, class)

		leadingCells := []string{count, fmt.Sprint(group.Attempt), nextDue, sampleID, cli.Quoted(group.Queue)}
		addErrorRows(table, group.Error, group.Breakdown, class, leadingCells...)
	}

	return table.Write(withoutWidthLimit(screen))
}

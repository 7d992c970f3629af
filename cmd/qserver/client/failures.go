package client

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"strings"
	"time"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
	"qserver/internal/apitypes"
)

func failuresCommand() cli.Command {
	return cli.Command{
		Name:  "failures",
		Usage: "[QUEUE] [flags]",
		Short: "list handled failures",
		Help: `Groups the handled failures of the last week by job class and error, most frequent first. A worker
reports one when its framework keeps the failed job in its own store, or schedules its own retry.
Such a retry runs by itself. To run a stored job again, use the framework's tools.

  qserver failures             errors in all queues
  qserver failures mail -full  errors in one queue, with the latest of each in full
`,
		Run: failures,
	}
}

// failures implements qserver failures, which lists the job failures that a worker's framework has handled itself,
// grouped by job class and error.
func failures(ctx context.Context, args, environ []string, stdout, stderr io.Writer) error {
	flags, server, asJSON := queueFlags("failures", "print JSON, as in /api/v1", environ)
	full := flags.Bool("full", "print the latest error of each row in full")
	var limit int
	flags.Func("n", "NUMBER", "0", "maximum number of rows; 0 for all", cli.Number(&limit, 0))
	var class *string
	flags.Func("class", "NAME", "", "only this job class; to search by arguments, use qserver history",
		listedNameFlag(&class))

	operands, err := parseQueueArgs(flags, server, args, "[QUEUE]")
	if err != nil {
		return err
	}

	query := errorQuery{endpoint: "failures", queues: operands, class: class, limit: limit}
	list, err := fetchErrorGroups(ctx, server, query, stderr)
	if err != nil {
		return err
	}
	if *asJSON {
		return list.writeJSON(stdout)
	}

	groups, err := remote.Decode[apitypes.FailureGroup](list.rows)
	if err != nil {
		return err
	}
	if len(groups) == 0 {
		_, err := fmt.Fprintln(stdout, "no handled failures"+ofClassText(class))
		return err
	}

	// Deferred, so that the note follows the output.
	defer fmt.Fprintln(stderr, "the server keeps a limited number of errors, so old or rare ones may be missing")
	if *full {
		return writeFullFailures(stdout, groups)
	}
	return writeFailureTable(cli.NewScreen(stdout, environ), groups)
}

// writeFailureTable prints one row for each job class and error.
func writeFailureTable(screen cli.Screen, groups []apitypes.FailureGroup) error {
	table := cli.NewTable(">failures", "first", "last", "queue", "error")
	for _, group := range groups {
		first := group.First.Local().Format(time.DateTime)
		last := group.Last.Local().Format(time.DateTime)
		table.Row(fmt.Sprint(group.Count), first, last, cli.Quoted(group.Queue), errorLabel(group.Class, group.Error))
	}
	return table.Write(withoutWidthLimit(screen))
}

// writeFullFailures prints a summary line for each group of failures, followed by its latest error in full.
func writeFullFailures(w io.Writer, groups []apitypes.FailureGroup) error {
	var out strings.Builder
	for _, group := range groups {
		class := cli.Selector(cmp.Or(group.Class, "jobs"))
		noun := cli.Plural(int(group.Count), "failure")
		last := group.Last.Local().Format(time.DateTime)
		fmt.Fprintf(&out, "%s in %s: %d %s, the last at %s\n", class, cli.Quoted(group.Queue), group.Count, noun, last)

		for line := range strings.Lines(group.LastError) {
			line = strings.TrimRight(line, "\r\n")
			fmt.Fprintf(&out, "  %s\n", cli.Printable(line))
		}
	}

	_, err := io.WriteString(w, out.String())
	return err
}

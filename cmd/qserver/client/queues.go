package client

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/internal/wording"
	"qserver/cmd/qserver/remote"
	"qserver/internal/apitypes"
	"qserver/storage/settings"
)

func queuesCommand() cli.Command {
	return cli.Command{
		Name:  "queues",
		Usage: "[FILTER] [flags]",
		Short: "list queues and their problems",
		Help: `Lists each queue with its message counts, the age of its oldest deliverable message, enqueue and
success rates, worker count and any problem. If jobs fail, it adds the failed share of recent
attempts and the number of retries.

  qserver queues                     all queues, sorted by name
  qserver queues mail                names that contain "mail"
  qserver queues 'mail.*'            names with the prefix mail.
  qserver queues -sort trouble -n 5  the five that most need attention

  -sort name|trouble|ready|reserved|delayed|retrying|dead|bytes|age|in|out|failure_rate|workers
                   sort key; names ascend and numbers descend (name)
  -n NUMBER        maximum number of rows; 0 for all (0)
` + serverHelp + `  -json            print JSON, one queue per line, as in /api/v1/queues
`,
		Run: queues,
	}
}

// queues implements qserver queues, which lists the queues with their counts and problems. An operand such as mail.*
// selects names by prefix, and any other by substring.
func queues(ctx context.Context, args, environ []string, stdout, stderr io.Writer) error {
	flags, server, asJSON := commonFlags("queues", environ)
	sort := flags.String("sort", "name", "")
	limit := 0
	flags.Func("n", "", cli.Number(&limit, 0))
	operands, err := cli.Parse(flags, args, "[FILTER]")
	if err != nil {
		return err
	}

	rows, summary, err := fetchQueues(ctx, server, queueListQuery(*sort, operands), limit)
	if err != nil {
		return err
	}
	if len(rows) == 0 && len(operands) == 1 {
		newNameCheck(server, args, stderr).onTerminalOnly().warnAmbiguous(strings.TrimSuffix(operands[0], "*"))
	}

	if *asJSON {
		return writeJSONLines(stdout, rows)
	}

	listed, err := remote.Decode[apitypes.Queue](rows)
	if err != nil {
		return err
	}

	screen := cli.NewScreen(stdout, environ)
	if len(operands) == 0 && limit == allRows {
		return writeQueueOverview(screen, listed, summary)
	}
	return writeQueues(screen, listed, summary)
}

// queueListQuery returns the URL parameters for a sort key and the optional FILTER operand.
func queueListQuery(sort string, operands []string) url.Values {
	query := url.Values{"sort": {sort}}
	if len(operands) != 1 {
		return query
	}

	filter := operands[0]
	if prefix, isPattern := strings.CutSuffix(filter, "*"); isPattern {
		query.Set("prefix", prefix)
	} else {
		query.Set("filter", filter)
	}
	return query
}

// writeQueueOverview prints the unfiltered list of queues. It hides Celery's control queues, unless they are paused or
// have a problem, and then says how to list them. It modifies all.
func writeQueueOverview(screen cli.Screen, all []apitypes.Queue, summary apitypes.QueueList) error {
	shown := slices.DeleteFunc(all, isHealthyControlQueue)
	if err := writeQueues(screen, shown, summary); err != nil {
		return err
	}

	if len(shown) == len(all) {
		return nil
	}
	_, err := fmt.Fprintln(screen, "to list Celery's control queues, run: qserver queues .pidbox")
	return err
}

// isHealthyControlQueue reports whether q is one of Celery's control queues, and is neither paused nor in trouble.
func isHealthyControlQueue(q apitypes.Queue) bool {
	healthy := q.Problem == "" && q.Paused == nil
	return settings.IsControlQueue(q.Name) && healthy
}

// writeQueues writes the table of queues, the number of matching queues, and the paused patterns.
func writeQueues(screen cli.Screen, listed []apitypes.Queue, summary apitypes.QueueList) error {
	if err := queueTable(listed).Write(screen); err != nil {
		return err
	}

	shown := int64(len(listed))
	matching := max(summary.Matching, shown)
	text := fmt.Sprintf("%d %s", matching, cli.Plural(int(matching), "queue"))
	if shown < matching {
		text = fmt.Sprintf("%d of %s", shown, text) // as in "5 of 12 queues"
	}
	if _, err := fmt.Fprintln(screen, text); err != nil {
		return err
	}

	for _, paused := range summary.PausedPatterns {
		pattern := paused.Pattern
		paused.Pattern = "" // or wording.Pause would name it again
		state := wording.Pause(&paused)

		if _, err := fmt.Fprintf(screen, "pattern %s is %s\n", cli.Quoted(pattern), state); err != nil {
			return err
		}
	}
	return nil
}

// fetchQueues requests up to limit queues that match query, or all for allRows. summary holds the number of matching
// queues and the paused patterns.
func fetchQueues(
	ctx context.Context, server *remote.Server, query url.Values, limit int,
) (rows []json.RawMessage, summary apitypes.QueueList, err error) {
	if limit == allRows {
		limit = math.MaxInt
	}
	pageSize := min(limit, maxPageSize)
	query.Set("limit", strconv.Itoa(pageSize))

	uri := withQuery("/api/v1/queues", query)
	for uri != "" && len(rows) < limit {
		var page struct {
			Queues []json.RawMessage
			apitypes.QueueList
			Next string
		}
		if err := server.Send(ctx, http.MethodGet, uri, nil, &page); err != nil {
			return nil, summary, err
		}

		rows = append(rows, page.Queues...)
		summary = page.QueueList
		summary.Matching = max(summary.Matching, int64(len(rows)))
		uri = remote.NextPage(uri, page.Next)
	}

	return firstRows(rows, limit), summary, nil
}

// queueTable builds the table of queues. It adds columns for the failure rate and the retries only if a queue has any,
// so that the usual table stays narrow.
func queueTable(all []apitypes.Queue) *cli.Table {
	// The prefix > right-aligns a column, and ~ marks the one to truncate if the terminal is too narrow.
	headers := []string{"~queue", ">ready", ">reserved", ">delayed", ">dead", ">oldest", ">in/s", ">out/s", ">workers"}
	anyFailures := slices.ContainsFunc(all, func(q apitypes.Queue) bool { return q.FailureRate > 0 || q.Retrying > 0 })
	if anyFailures {
		headers = append(headers, ">failed", ">retries")
	}
	headers = append(headers, "trouble")

	deadColumn := slices.Index(headers, ">dead")
	troubleColumn := slices.Index(headers, "trouble")

	table := cli.NewTable(headers...)
	for i := range all {
		q := &all[i]
		row := []string{
			queueName(q.NameEscaped),
			fmt.Sprint(q.Ready),
			countText(q.Reserved),
			countText(q.Delayed),
			countText(q.Dead),
			wording.Age(q.OldestMS),
			rateText(q.InPerS),
			rateText(q.OutPerS),
			countText(q.ConsumersWaiting + q.ConsumersWorking),
		}
		if anyFailures {
			row = append(row, wording.Percent(q.FailureRate), retriesText(q))
		}
		trouble, style := troubleLabel(q)
		row = append(row, trouble)

		table.Row(row...)
		table.Style(deadColumn, cli.Yellow)
		table.Style(troubleColumn, style)
	}
	return table
}

// writeJSONLines prints one JSON value per line.
func writeJSONLines(w io.Writer, rows []json.RawMessage) error {
	for _, row := range rows {
		if _, err := fmt.Fprintf(w, "%s\n", row); err != nil {
			return err
		}
	}
	return nil
}

// retriesText formats the number of a queue's retries as "12", as "12+" if not all were counted, or as "" for none.
func retriesText(q *apitypes.Queue) string {
	if q.RetryingPartial {
		return lowerBoundText(q.Retrying, true)
	}
	return countText(q.Retrying)
}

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
	"qserver/cmd/qserver/remote"
	"qserver/cmd/qserver/wording"
	"qserver/internal/apitypes"
	"qserver/storage/settings"
)

func queuesCommand() cli.Command {
	return cli.Command{
		Name:  "queues",
		Usage: "[FILTER] [flags]",
		Short: "list queues",
		Help: `Lists each queue with its message counts, the age of its oldest deliverable message, enqueue and
success rates, worker count and any problem. If jobs fail, it adds the failed share of recent
attempts and the number of retries.

  qserver queues                     all queues, sorted by name
  qserver queues mail                names that contain "mail"
  qserver queues 'mail.*'            names with the prefix mail.
  qserver queues -sort trouble -n 5  the five that most need attention
`,
		Run: queues,
	}
}

// queues implements qserver queues, which lists the queues with their counts and problems. An operand such as mail.*
// selects names by prefix, and any other by substring.
func queues(ctx context.Context, args, environ []string, stdout, stderr io.Writer) error {
	flags, server, asJSON := queueFlags("queues", "print JSON, one queue per line, as in /api/v1/queues", environ)
	sort := flags.String("sort",
		"name|trouble|ready|reserved|delayed|retrying|dead|bytes|age|in|out|failure_rate|workers", "name",
		"sort key; names ascend and numbers descend")
	var limit int
	flags.Func("n", "NUMBER", "0", "maximum number of rows; 0 for all", cli.Number(&limit, 0))
	operands, err := parseQueueArgs(flags, server, args, "[FILTER]")
	if err != nil {
		return err
	}

	query, err := queueListQuery(server, *sort, operands)
	if err != nil {
		return err
	}

	// The unfiltered table hides Celery's control queues, unless they are paused or have a problem.
	isOverview := len(operands) == 0 && limit == allRows
	table := newQueueTable()
	received := 0
	usePage := func(rows []json.RawMessage) error {
		received += len(rows)
		if *asJSON {
			return writeJSONLines(stdout, rows)
		}

		listed, err := remote.Decode[apitypes.Queue](rows)
		if isOverview {
			listed = slices.DeleteFunc(listed, isHealthyControlQueue)
		}
		table.add(listed)
		return err
	}

	summary, err := readQueues(ctx, server, query, limit, usePage)
	if err != nil {
		return err
	}
	if received == 0 && len(operands) == 1 {
		newNameCheck(server, args, stderr).onTerminalOnly().warnAmbiguous(strings.TrimSuffix(operands[0], "*"))
	}
	if *asJSON {
		return nil
	}

	screen := cli.NewScreen(stdout, environ)
	if err := writeQueues(screen, table, summary); err != nil || table.rows == received {
		return err
	}
	_, err = fmt.Fprintln(screen, "to list Celery's control queues, run: qserver queues .pidbox")
	return err
}

// queueListQuery returns the URL parameters for a sort key and the optional FILTER operand.
func queueListQuery(server *remote.Server, sort string, operands []string) (url.Values, error) {
	query := url.Values{"sort": {sort}}
	if prefix := server.Prefix(); prefix != "" {
		query.Set("prefix", prefix)
	}
	if len(operands) != 1 {
		return query, nil
	}

	filter := operands[0]
	if !strings.HasSuffix(filter, "*") {
		query.Set("filter", filter)
		return query, nil
	}

	pattern, err := server.StoredQueue(filter)
	query.Set("prefix", strings.TrimSuffix(pattern, "*"))
	return query, err
}

// isHealthyControlQueue reports whether q is one of Celery's control queues, and is neither paused nor in trouble.
func isHealthyControlQueue(q apitypes.Queue) bool {
	healthy := q.Problem == "" && q.Paused == nil
	return settings.IsControlQueue(q.Name) && healthy
}

// writeQueues writes the table of queues, the number of matching queues, and the paused patterns.
func writeQueues(screen cli.Screen, table *queueTable, summary apitypes.QueueList) error {
	if err := table.write(screen); err != nil {
		return err
	}

	shown := int64(table.rows)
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

// fetchQueues returns the rows that readQueues finds.
func fetchQueues(
	ctx context.Context, server *remote.Server, query url.Values, limit int,
) (rows []json.RawMessage, summary apitypes.QueueList, err error) {
	summary, err = readQueues(ctx, server, query, limit, func(page []json.RawMessage) error {
		rows = append(rows, page...)
		return nil
	})
	if err != nil {
		return nil, summary, err
	}
	return rows, summary, nil
}

// readQueues requests up to limit queues that match query, or all for allRows, and calls use with each page of them.
// summary holds the number of matching queues and the paused patterns.
func readQueues(
	ctx context.Context, server *remote.Server, query url.Values, limit int, use func([]json.RawMessage) error,
) (summary apitypes.QueueList, err error) {
	if limit == allRows {
		limit = math.MaxInt
	}
	pageSize := min(limit, maxPageSize)
	query.Set("limit", strconv.Itoa(pageSize))

	uri := withQuery("/api/v1/queues", query)
	for count := 0; uri != "" && count < limit; {
		var page struct {
			Queues []json.RawMessage `json:"queues"`
			apitypes.QueueList
			Next string `json:"next"`
		}
		if err := server.Send(ctx, http.MethodGet, uri, nil, &page); err != nil {
			return summary, err
		}
		if err := use(firstRows(page.Queues, limit-count)); err != nil {
			return summary, err
		}

		count += len(page.Queues)
		summary = page.QueueList
		summary.Matching = max(summary.Matching, int64(count))
		uri = remote.NextPage(uri, page.Next)
	}
	return summary, nil
}

// queueTable is the table of queues. It has columns for the failure rate and the retries only if a queue has any, so
// that the usual table stays narrow.
type queueTable struct {
	table       *cli.Table
	rows        int
	anyFailures bool
}

// In queueHeadings, > right-aligns a column, and ~ marks the one to truncate if the terminal is too narrow.
var queueHeadings = strings.Fields(
	"~queue >ready >reserved >delayed >dead >oldest >in/s >out/s >workers >failed >retries trouble")

// newQueueTable returns a table with a row for each of queues.
func newQueueTable(queues ...apitypes.Queue) *queueTable {
	t := &queueTable{table: cli.NewTable(queueHeadings...)}
	t.add(queues)
	return t
}

// add appends a row for each of queues.
func (t *queueTable) add(queues []apitypes.Queue) {
	deadColumn := slices.Index(queueHeadings, ">dead")
	troubleColumn := slices.Index(queueHeadings, "trouble")

	for i := range queues {
		q := &queues[i]
		trouble, style := troubleLabel(q)
		t.table.Row(
			queueName(q.NameEscaped),
			fmt.Sprint(q.Ready),
			countText(q.Reserved),
			countText(q.Delayed),
			countText(q.Dead),
			wording.Age(q.OldestMS),
			rateText(q.InPerS),
			rateText(q.OutPerS),
			countText(q.ConsumersWaiting+q.ConsumersWorking),
			wording.Percent(q.FailureRate),
			retriesText(q),
			trouble,
		)
		t.table.Style(deadColumn, cli.Yellow)
		t.table.Style(troubleColumn, style)

		t.rows++
		t.anyFailures = t.anyFailures || q.FailureRate > 0 || q.Retrying > 0
	}
}

// write prints the table. No rows may be added afterwards.
func (t *queueTable) write(screen cli.Screen) error {
	if !t.anyFailures {
		t.table.RemoveColumn("failed")
		t.table.RemoveColumn("retries")
	}
	return t.table.Write(screen)
}

// writeJSONLines prints one JSON value per line.
func writeJSONLines(w io.Writer, rows []json.RawMessage) error {
	if len(rows) == 0 {
		return nil
	}

	var lines []byte
	for _, row := range rows {
		lines = append(append(lines, row...), '\n')
	}
	_, err := w.Write(lines)
	return err
}

// retriesText formats the number of a queue's retries as "12", as "12+" if not all were counted, or as "" for none.
func retriesText(q *apitypes.Queue) string {
	if q.RetryingPartial {
		return lowerBoundText(q.Retrying, true)
	}
	return countText(q.Retrying)
}

package client

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math"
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

func queues(ctx context.Context, args, environ []string, stdout, _ io.Writer) error {
	flags, r, asJSON := commonFlags("queues", environ)
	sort := flags.String("sort", "name", "")
	limit := 0
	flags.Func("n", "", cli.Number(&limit, 0))
	operands, err := cli.Parse(flags, args, "[FILTER]")
	if err != nil {
		return err
	}

	query := url.Values{"sort": {*sort}}
	if len(operands) == 1 {
		if prefix, ok := strings.CutSuffix(operands[0], "*"); ok {
			query.Set("prefix", prefix)
		} else {
			query.Set("filter", operands[0])
		}
	}
	rows, about, err := fetchQueues(ctx, r, query, limit)
	if err != nil {
		return err
	}

	if *asJSON {
		return writeJSONLines(stdout, rows)
	}

	listed, err := remote.Decode[apitypes.Queue](rows)
	if err != nil {
		return err
	}
	if len(operands) == 0 && limit == 0 {
		listed = slices.DeleteFunc(listed, isHealthyControlQueue)
	}
	if err := writeQueues(cli.NewScreen(stdout, environ), listed, about); err != nil {
		return err
	}
	if len(listed) < len(rows) {
		_, err = fmt.Fprintln(stdout, "to list Celery's control queues, run: qserver queues .pidbox")
	}
	return err
}

func isHealthyControlQueue(q apitypes.Queue) bool {
	return settings.IsControlQueue(q.Name) && q.Problem == "" && q.Paused == nil
}

// writeQueues writes the table of queues, the number of matching queues, and the paused patterns.
func writeQueues(s cli.Screen, all []apitypes.Queue, about apitypes.QueueList) error {
	if err := queueTable(all).Write(s); err != nil {
		return err
	}

	matching := max(about.Matching, int64(len(all)))
	text := fmt.Sprintf("%d %s", matching, cli.Plural(int(matching), "queue"))
	if int64(len(all)) < matching {
		text = fmt.Sprintf("%d of %s", len(all), text)
	}
	if _, err := fmt.Fprintln(s, text); err != nil {
		return err
	}

	for _, p := range about.PausedPatterns {
		pattern := p.Pattern
		p.Pattern = ""
		if _, err := fmt.Fprintf(s, "pattern %s is %s\n", cli.Quoted(pattern), wording.Pause(&p)); err != nil {
			return err
		}
	}
	return nil
}

// fetchQueues requests the first n queues that match query, or all if n is 0. about holds the number of matching queues
// and the paused patterns.
func fetchQueues(ctx context.Context, r *remote.Server, query url.Values, n int) (rows []json.RawMessage, about apitypes.QueueList, err error) {
	const page = 1000
	uri := "/api/v1/queues"
	n = cmp.Or(n, math.MaxInt)
	query.Set("limit", strconv.Itoa(min(n, page)))

	for uri = withQuery(uri, query); uri != "" && len(rows) < n; {
		var answer struct {
			Queues []json.RawMessage
			apitypes.QueueList
			Next string
		}
		if err := r.Send(ctx, "GET", uri, nil, &answer); err != nil {
			return nil, about, err
		}

		rows = append(rows, answer.Queues...)
		about = answer.QueueList
		uri = remote.NextPage(uri, answer.Next)
		about.Matching = max(about.Matching, int64(len(rows)))
	}
	return rows[:min(n, len(rows))], about, nil
}

// queueTable builds the table of queues. It adds columns for the failure rate and the retries only if a queue has any,
// so that the usual table stays narrow.
func queueTable(all []apitypes.Queue) *cli.Table {
	head := []string{"~queue", ">ready", ">reserved", ">delayed", ">dead", ">oldest", ">in/s", ">out/s", ">workers"}
	failures := slices.ContainsFunc(all, func(q apitypes.Queue) bool { return q.FailureRate > 0 || q.Retrying > 0 })
	if failures {
		head = append(head, ">failed", ">retries")
	}
	t := cli.NewTable(append(head, "trouble")...)

	for i := range all {
		q := &all[i]
		row := []string{queueName(q.NameEscaped), fmt.Sprint(q.Ready), countText(q.Reserved), countText(q.Delayed), countText(q.Dead), wording.Age(q.OldestMS),
			rateText(q.InPerS), rateText(q.OutPerS), countText(q.ConsumersWaiting + q.ConsumersWorking)}
		if failures {
			row = append(row, wording.Percent(q.FailureRate), retriesText(q))
		}
		trouble, style := problemLabel(q)
		t.Row(append(row, trouble)...)
		const deadColumn = 4
		t.Style(deadColumn, cli.Yellow)
		t.Style(len(row), style)
	}
	return t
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

func retriesText(q *apitypes.Queue) string {
	if q.RetryingPartial {
		return lowerBoundText(q.Retrying, true)
	}
	return countText(q.Retrying)
}

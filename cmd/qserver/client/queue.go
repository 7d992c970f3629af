package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
	"qserver/cmd/qserver/wording"
	"qserver/internal/apitypes"
	"qserver/internal/value"
	"qserver/jobs/jobinfo"
	"qserver/storage/settings"
)

func queueCommand() cli.Command {
	return cli.Command{
		Name:  "queue",
		Usage: "QUEUE [flags]",
		Short: "show one queue",
		Help: `Shows a queue's message counts, throughput, pause state and settings, the messages that workers
hold, the busiest message groups, and the most frequent dead-letter errors. A group's count that
ends in + is a lower bound.

  qserver queue mail
`,
		Run: showQueue,
	}
}

// queueReport collects the server's responses about one queue. It is also the output of -json.
type queueReport struct {
	Queue    json.RawMessage   `json:"queue"`
	Settings json.RawMessage   `json:"settings"`
	Errors   []json.RawMessage `json:"errors"`
	Reserved []json.RawMessage `json:"reserved"`
	Groups   []json.RawMessage `json:"groups,omitempty"`
}

// shownRows limits the tables of qserver queue, and the table of disconnected workers.
const shownRows = 10

// showQueue implements qserver queue, which prints the details of one queue.
func showQueue(ctx context.Context, args, environ []string, stdout, stderr io.Writer) error {
	flags, server, asJSON := queueFlags("queue",
		`print JSON: {"queue": {…}, "settings": {…}, "errors": […], "reserved": […]}, `+
			`and "groups": […] if it has any`, environ)
	operands, err := parseQueueArgs(flags, server, args, "QUEUE")
	if err != nil {
		return err
	}
	name := operands[0]

	var report queueReport
	if err := report.fetch(ctx, server, name); err != nil {
		return err
	}

	if *asJSON {
		return json.NewEncoder(stdout).Encode(report)
	}

	longestTable := max(len(report.Groups), len(report.Reserved), len(report.Errors))
	if longestTable >= shownRows {
		// Deferred, so that the hint follows the output.
		defer fmt.Fprintf(stderr, "each table shows at most %d rows; qserver peek and qserver dead list more\n",
			shownRows)
	}
	return writeQueue(cli.NewScreen(stdout, environ), name, &report)
}

// fetch fills the report with the server's responses about the named queue.
func (report *queueReport) fetch(ctx context.Context, server *remote.Server, name string) (err error) {
	if err := server.Send(ctx, http.MethodGet, queuePath(name, ""), nil, &report.Queue); err != nil {
		return err
	}
	if err := server.Send(ctx, http.MethodGet, queuePath(name, "settings"), nil, &report.Settings); err != nil {
		return err
	}

	report.Errors, err = fetchFirstPage(ctx, server, queuePath(name, "errors"), url.Values{}, "errors")
	if err != nil {
		return err
	}

	onlyReserved := url.Values{"state": {"reserved"}}
	report.Reserved, err = fetchFirstPage(ctx, server, queuePath(name, "messages"), onlyReserved, "messages")
	if err != nil {
		return err
	}

	report.Groups, err = fetchFirstPage(ctx, server, queuePath(name, "groups"), url.Values{}, "groups")
	return err
}

// fetchFirstPage requests the first shownRows rows of a list, which are in the named field of the response. It modifies
// query.
func fetchFirstPage(
	ctx context.Context, server *remote.Server, uri string, query url.Values, field string,
) ([]json.RawMessage, error) {
	query.Set("limit", strconv.Itoa(shownRows))
	var page map[string]json.RawMessage
	if err := server.Send(ctx, http.MethodGet, withQuery(uri, query), nil, &page); err != nil {
		return nil, err
	}

	rows := []json.RawMessage{}
	err := json.Unmarshal(page[field], &rows)
	return rows, err
}

// writeQueue decodes the server's responses about one queue and prints them. A title with the queue's name and any
// problem comes first, then labeled rows such as "oldest    3h12m", and then tables of its message groups, reserved
// messages and dead letters' errors.
func writeQueue(screen cli.Screen, name string, report *queueReport) error {
	var q apitypes.Queue
	var queueSettings map[string]apitypes.Setting
	errorGroups, groupsErr := remote.Decode[apitypes.ErrorGroup](report.Errors)
	reserved, reservedErr := remote.Decode[apitypes.Message](report.Reserved)
	queueErr := json.Unmarshal(report.Queue, &q)
	settingsErr := json.Unmarshal(report.Settings, &queueSettings)
	if err := errors.Join(groupsErr, reservedErr, queueErr, settingsErr); err != nil {
		return err
	}

	writeQueueSummary(screen, name, &q, queueSettings)
	if err := writeMessageGroups(screen, report.Groups); err != nil {
		return err
	}
	if err := writeReserved(screen, reserved); err != nil {
		return err
	}

	return writeDeadErrors(screen, errorGroups)
}

// writeQueueSummary prints a queue's title and its labeled rows.
func writeQueueSummary(screen cli.Screen, name string, q *apitypes.Queue, queueSettings map[string]apitypes.Setting) {
	row := func(name, format string, args ...any) {
		fmt.Fprintf(screen, "%-10s%s\n", name, fmt.Sprintf(format, args...))
	}

	trouble, style := troubleLabel(q)
	title := screen.Paint(cli.Bold, cli.Quoted(name))
	troubleSuffix := strings.TrimRight("  "+screen.Paint(style, trouble), " ") // no trailing spaces without trouble
	fmt.Fprintln(screen, title+troubleSuffix)

	writeQueueProblems(row, q)
	writeQueueBacklog(row, q)
	writeQueueActivity(row, q)
	writeNonDefaultSettings(row, queueSettings)
}

// rowWriter prints a line that consists of a name and a formatted value.
type rowWriter func(name, format string, args ...any)

// writeQueueProblems writes the rows about a queue's problem, its pause and its workers that wait for a store.
func writeQueueProblems(row rowWriter, q *apitypes.Queue) {
	if q.ProblemText != "" {
		row("problem", "%s", cli.Printable(q.ProblemText))
	}
	if q.Problem == apitypes.ProblemClassFailing {
		row("classes", "qserver classes shows which job class is failing")
	}

	if q.ProblemJob != 0 { // the ID of a job that keeps failing without a delay
		row("problem", "%s", wording.SpinningJob(q.ProblemJob, q.ProblemAttempts))
		row("", "to %s: %s", cli.Printable(q.ProblemAdvice), cli.Printable(q.ProblemCommand))
	}

	if q.StoreWait != nil {
		row("outage", "%s", wording.StoreWait(q.StoreWait))
	}

	if paused := q.Paused; paused != nil {
		until := "it is resumed"
		if !paused.Until.IsZero() {
			until = paused.Until.Local().Format(time.DateTime)
		}
		row("paused", "since %s, until %s", paused.Since.Local().Format(time.DateTime), until)
	}
}

// writeQueueBacklog writes a queue's message counts and, where they apply, its blocked groups, retries and oldest age.
func writeQueueBacklog(row rowWriter, q *apitypes.Queue) {
	row("messages", "%d ready, %d reserved, %d delayed, %d dead; %s",
		q.Ready, q.Reserved, q.Delayed, q.Dead, value.RoundSize(q.Bytes))

	if q.GroupsFull {
		cause := wording.GroupsFull(q.HeldGroups)
		if q.RestingGroups > 0 && q.HeldGroups == 0 {
			cause += " or group_rate"
		}
		row("groups", "%d ready, %s", q.Ready, cause)
	}
	if q.RestingGroups > 0 {
		row("resting", "%d %s, because of group_rate", q.RestingGroups, cli.Plural(int(q.RestingGroups), "group"))
	}
	if q.Retrying > 0 {
		row("retries", "%s of the delayed messages; qserver retries lists their errors", retriesText(q))
	}
	if q.OldestMS > 0 {
		row("oldest", "%s", wording.Age(q.OldestMS))
	}
}

// writeQueueActivity writes the rows about a queue's throughput, failures, mean work time and workers.
func writeQueueActivity(row rowWriter, q *apitypes.Queue) {
	row("rate", "%.1f/s in, %.1f/s out", q.InPerS, q.OutPerS)

	if q.FailedAttemptsTotal > 0 || q.FailureRate > 0 {
		row("failures", "%s of recent attempts; %d since the server started",
			wording.Percent(q.FailureRate), q.FailedAttemptsTotal)
	}
	if q.HandledFailures > 0 {
		row("handled", "%d %s; qserver failures lists the errors",
			q.HandledFailures, cli.Plural(int(q.HandledFailures), "failure"))
	}
	if q.AckedTotal > 0 && q.MeanMS > 0 {
		meanMS := int64(math.Ceil(q.MeanMS))
		row("work", "%v per message on average", wording.Duration(meanMS))
	}

	workers := fmt.Sprintf("%d working, %d waiting", q.ConsumersWorking, q.ConsumersWaiting)
	if q.LastTakenMS > 0 {
		workers += "; a message was last taken at " + wording.Moment(q.LastTakenMS)
	}
	row("workers", "%s", workers)
}

// writeNonDefaultSettings writes one row that lists each explicit setting as "NAME=VALUE (SOURCE)", if there are any.
func writeNonDefaultSettings(row rowWriter, queueSettings map[string]apitypes.Setting) {
	var nonDefault []string
	for _, name := range settings.Names() {
		if setting, ok := queueSettings[name]; ok && setting.From != "default" {
			nonDefault = append(nonDefault, name+"="+readableSetting(name, setting.Value)+" ("+setting.From+")")
		}
	}

	if len(nonDefault) > 0 {
		row("settings", "%s", strings.Join(nonDefault, ", "))
	}
}

// writeDeadErrors prints a table of the errors of a queue's dead letters, if there are any.
func writeDeadErrors(screen cli.Screen, errorGroups []apitypes.ErrorGroup) error {
	if len(errorGroups) == 0 {
		return nil
	}

	fmt.Fprintln(screen)
	table := cli.NewTable(">dead", ">one of them", "error") // > aligns right
	var anyClass *string                                    // nil, because no job class is selected
	for _, group := range errorGroups {
		leadingCells := []string{fmt.Sprint(group.Count), fmt.Sprint(group.Sample)}
		addErrorRows(table, group.Error, group.Breakdown, anyClass, leadingCells...)
	}
	return table.Write(withoutWidthLimit(screen))
}

// writeReserved prints a table of the reserved messages and their holders, if there are any.
func writeReserved(screen cli.Screen, reserved []apitypes.Message) error {
	if len(reserved) == 0 {
		return nil
	}

	fmt.Fprintln(screen)
	table := cli.NewTable(">reserved", "held by", ">for", ">lease left", ">failed before", "~body")
	for _, msg := range reserved {
		worker := msg.ReservedBy
		if worker == nil {
			worker = new(apitypes.WorkerInfo)
		}
		if msg.Job != nil {
			msg.Preview = msg.Job.Class + " " + jobinfo.Arguments(msg.Job)
		}

		table.Row(
			fmt.Sprint(msg.ID),
			workerLabel(worker.Name, worker.User, worker.Address),
			wording.Age(worker.HeldMS),
			leaseText(worker.LeaseMS),
			countText(int64(msg.Deliveries)),
			cli.Printable(msg.Preview),
		)
	}
	return table.Write(screen)
}

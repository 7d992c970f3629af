package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"time"
	_ "time/tzdata" // for machines without a time zone database, such as containers

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
	"qserver/internal/apitypes"
	"qserver/internal/textfile"
	"qserver/internal/value"
)

const cronPath = "/api/v1/cron"

func cronCommand() cli.Command {
	return cli.Command{
		Name:  "cron",
		Usage: "list|add|remove|run|pause|resume",
		Short: "manage recurring jobs",
		Help: `Manages recurring jobs, which enqueue a message on a schedule.

  qserver cron list                          list the jobs and their next run times
  qserver cron add NAME TIMES -queue QUEUE   create or update a job
  qserver cron remove NAME                   delete a job
  qserver cron run NAME                      enqueue its message now
  qserver cron pause NAME, cron resume NAME  skip its runs until it is resumed

TIMES is a single argument, so quote it:
  '30 6 * * 1-5 Europe/Berlin'   minute, hour, day, month, weekday, time zone (UTC if omitted)
  '@daily Europe/Berlin'         or @hourly, @weekly, @monthly, @yearly
  'every 10m'                    interval since the previous run
  'at 2030-01-02T03:04:05Z'      run once
`,
		Run: cron,
	}
}

// cron implements qserver cron, which lists and changes recurring jobs. The first argument is the action, which
// determines the other flags and operands.
func cron(ctx context.Context, args, environ []string, stdout, stderr io.Writer) error {
	action := ""
	if len(args) > 0 {
		action = args[0]
		args = args[1:]
	}
	flags, server, asJSON := queueFlags("cron", "print JSON, as in /api/v1/cron", environ)

	switch action {
	case "list":
		if _, err := parseQueueArgs(flags, server, args); err != nil {
			return err
		}
		return listRecurringJobs(ctx, server, *asJSON, cli.NewScreen(stdout, environ))
	case "add":
		name, recurring, err := parseRecurringJob(flags, server, args)
		if err != nil {
			return err
		}

		queue := flags.Lookup("queue").Value.String()
		newNameCheck(server, args, stderr).onTerminalOnly().warnAmbiguous(queue)
		return changeRecurringJob(ctx, server, action, name, recurring, *asJSON, stdout)
	case "remove", "run", "pause", "resume":
		operands, err := parseQueueArgs(flags, server, args, "NAME")
		if err != nil {
			return err
		}
		return changeRecurringJob(ctx, server, action, operands[0], nil, *asJSON, stdout)
	case "-h", "-help", "--help":
		_, _, err := parseRecurringJob(flags, server, []string{action}) // add has all the flags
		return err
	case "":
		return cli.UsageError("cron: ACTION is missing (qserver cron -help)")
	}

	return cli.UsageError(
		"cron: unknown action %q: use list, add, remove, run, pause or resume (qserver cron -help)", action)
}

// maxRecurringJobBody is the server's limit for the body of a recurring job.
const maxRecurringJobBody = 64 << 10

// parseRecurringJob parses the arguments of qserver cron add into the API's request for a recurring job.
//
// Names and bodies may contain bytes that JSON cannot carry. The request therefore has the queue's name URL-escaped in
// the field Escaped, and the body in the field Base64. The job's name is returned separately, for use in the URL.
func parseRecurringJob(
	flags *cli.Flags, server *remote.Server, args []string,
) (name string, recurring *apitypes.RecurringJob, err error) {
	flags = flags.Group("Flags for add, which requires -queue and either -body or -body-file")
	recurring = new(apitypes.RecurringJob)
	var ttl time.Duration
	queue := flags.String("queue", "QUEUE", "", "destination queue")
	flags.Func("body", "TEXT", "", "message body", func(text string) error {
		recurring.Base64 = []byte(text) // encoding/json does the encoding
		return nil
	})
	bodyFile := flags.String("body-file", "FILE", "", "read the body from a file")
	flags.StringVar(&recurring.Missed, "missed", "once|skip", "once",
		"enqueue one message for all runs that are over a minute late, or skip them")
	flags.Func("priority", "NUMBER", "",
		"lower numbers are delivered first (default 1024, or the queue's setting)", optionalNumber(&recurring.Priority))
	flags.Func("ttl", "DURATION", "",
		"delete each message after this long (default never, or the queue's setting)",
		value.Duration(&ttl, 0, maxDelayOrTTL))

	operands, err := parseQueueArgs(flags, server, args, "NAME", "TIMES")
	if err != nil {
		return "", nil, err
	}
	name = operands[0]
	cronExpression := operands[1]

	if err := checkRecurringJobFlags(recurring, *queue, *bodyFile); err != nil {
		return "", nil, err
	}

	if *queue, err = server.StoredQueue(*queue); err != nil {
		return "", nil, err
	}
	recurring.Escaped = url.PathEscape(*queue)
	recurring.Line = cronExpression
	recurring.TTLMS = ttl.Milliseconds()
	if *bodyFile != "" {
		recurring.Base64, err = readRecurringJobBody(*bodyFile)
		if err != nil {
			return "", nil, err
		}
	}
	return name, recurring, nil
}

// checkRecurringJobFlags returns a usage error if a flag of qserver cron add is missing, invalid or excluded by
// another.
func checkRecurringJobFlags(recurring *apitypes.RecurringJob, queue, bodyFile string) error {
	hasBody := recurring.Base64 != nil
	hasBodyFile := bodyFile != ""

	switch {
	case queue == "":
		return cli.UsageError("cron: -queue is missing (qserver cron -help)")
	case !hasBody && !hasBodyFile:
		return cli.UsageError("cron: -body or -body-file is missing (qserver cron -help)")
	case hasBody && hasBodyFile:
		return cli.UsageError("cron: give -body or -body-file, not both")
	case !slices.Contains([]string{"", "once", "skip"}, recurring.Missed):
		return cli.UsageError("cron: -missed must be once or skip, not %q", recurring.Missed)
	}
	return nil
}

// readRecurringJobBody reads the file of -body-file, and gives any error its exit code.
func readRecurringJobBody(path string) ([]byte, error) {
	body, err := textfile.ReadBytes(path, maxRecurringJobBody)
	if _, tooLarge := errors.AsType[textfile.TooLargeError](err); tooLarge {
		return nil, cli.WithCode(cli.ExitNotDone, err) // as when the server refuses the body
	}
	if err != nil {
		return nil, cli.WithCode(cli.ExitNoInput, err)
	}

	return body, nil
}

// changeRecurringJob performs an action on the named recurring job and prints the result. definition is nil unless the
// action is "add".
func changeRecurringJob(
	ctx context.Context, server *remote.Server, action, name string, definition *apitypes.RecurringJob,
	asJSON bool, stdout io.Writer,
) error {
	// Applications that share a server must not replace or remove each other's recurring jobs.
	stored, err := server.StoredName(name)
	if err != nil {
		return err
	}

	raw, err := sendRecurringJobAction(ctx, server, action, stored, definition)
	if err != nil {
		return err
	}
	if asJSON {
		return json.NewEncoder(stdout).Encode(raw)
	}

	var response struct {
		apitypes.RecurringJob
		ID uint64 `json:"id"` // of the message that run has enqueued
	}
	if err := json.Unmarshal(raw, &response); err != nil {
		return err
	}

	outcome := recurringJobOutcomeText(action, name, &response.RecurringJob, response.ID)
	_, err = fmt.Fprintf(stdout, "%s %s\n", cli.Quoted(stored), outcome)
	return err
}

// sendRecurringJobAction sends the request for an action on the named recurring job, and returns the response.
func sendRecurringJobAction(
	ctx context.Context, server *remote.Server, action, name string, definition *apitypes.RecurringJob,
) (json.RawMessage, error) {
	path := cronPath + "/" + url.PathEscape(name)

	switch action {
	case "add":
		return requestJSON(ctx, server, http.MethodPut, path, definition)
	case "remove":
		return requestJSON(ctx, server, http.MethodDelete, path, nil)
	default: // run, pause or resume
		return requestJSON(ctx, server, http.MethodPost, path+"/"+action, nil)
	}
}

// recurringJobOutcomeText describes the named recurring job after an action, as in "is paused".
func recurringJobOutcomeText(action, name string, recurring *apitypes.RecurringJob, enqueuedID uint64) string {
	switch {
	case action == "remove":
		return "is removed"
	case action == "run":
		return fmt.Sprintf("has enqueued message %d", enqueuedID)
	case action == "pause":
		return "is paused"
	case recurring.Paused != nil && *recurring.Paused:
		return "is still paused: " + commandLine("cron resume", name)
	case recurring.Next.IsZero():
		return "is finished: its time has passed"
	default:
		return "is due next at " + clockText(recurring.Next)
	}
}

// listRecurringJobs implements qserver cron list, which prints each recurring job with its next and last run.
func listRecurringJobs(ctx context.Context, server *remote.Server, asJSON bool, screen cli.Screen) error {
	if asJSON {
		return printListJSON(ctx, server, cronPath, "schedules", screen)
	}

	recurringJobs, err := fetchList[apitypes.RecurringJob](ctx, server, cronPath, "schedules")
	if err != nil {
		return err
	}
	if len(recurringJobs) == 0 {
		_, err := fmt.Fprintln(screen, "there are no recurring jobs")
		return err
	}

	table := cli.NewTable("name", "queue", "next", "last", "times")
	for _, recurring := range recurringJobs {
		table.Row(recurringJobRow(recurring)...)
	}
	if err := table.Write(screen); err != nil {
		return err
	}

	note := ""
	if slices.ContainsFunc(recurringJobs, func(job apitypes.RecurringJob) bool { return job.LegacyDays }) {
		note = legacyDaysNote
	}
	_, err = io.WriteString(screen, note)
	return err
}

// recurringJobRow returns the cells of one recurring job for listRecurringJobs.
func recurringJobRow(recurring apitypes.RecurringJob) []string {
	next := clockText(recurring.Next)
	if recurring.Paused != nil && *recurring.Paused {
		next = "paused"
	} else if recurring.Next.IsZero() {
		next = "finished"
	}

	last := clockText(recurring.Last)
	if !recurring.Last.IsZero() && recurring.LastID == 0 { // it was due, but its queue was paused or full
		last += " (not stored)"
	}

	times := recurring.Line
	if recurring.LegacyDays { // it keeps an earlier release's rule for days, which legacyDaysNote explains
		times += " (legacy)"
	}
	return []string{cli.Quoted(recurring.Name), cli.Quoted(recurring.Queue), next, last, times}
}

const legacyDaysNote = `
(legacy): added by an earlier release; runs when the day OR the weekday matches.
If you add it again, both must match, as in crontab(5).
`

// clockText formats t in the time zone in which the server sent it. It returns "never" for the zero time.
func clockText(t time.Time) string {
	if t.IsZero() {
		return "never"
	}
	return t.Format("2006-01-02 15:04:05 -07:00")
}

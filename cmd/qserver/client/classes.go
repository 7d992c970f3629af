package client

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
	"qserver/cmd/qserver/wording"
	"qserver/internal/apitypes"
)

func classesCommand() cli.Command {
	return cli.Command{
		Name:  "classes",
		Usage: "[QUEUE] [flags]",
		Short: "compare job classes",
		Help: `Lists the successful and failed attempts of each job class, with their mean wait. The mean run time
and its 95th percentile are those of the successful attempts. After qserver mark, it compares the
run time and failure rate before and after the last mark. With QUEUE, it also counts that queue's
backlog by job class.

  qserver classes -sort change   which job class has the last deploy slowed down?
  qserver classes -sort failed   which one fails?
  qserver classes mail           which one fills the queue?
`,
		Run: classes,
	}
}

// classSortKeys maps each value of -sort to its key. Rows descend by key, and ties are sorted by queue and class name.
var classSortKeys = map[string]func(apitypes.Class) float64{
	"name":      func(apitypes.Class) float64 { return 0 },
	"succeeded": func(c apitypes.Class) float64 { return float64(c.Succeeded) },
	"failed":    func(c apitypes.Class) float64 { return float64(c.Failed) },
	"wait":      func(c apitypes.Class) float64 { return c.WaitMeanMS },
	"run":       func(c apitypes.Class) float64 { return c.RunMeanMS },
	"p95":       func(c apitypes.Class) float64 { return c.RunP95MS },
	"change":    slowdown,
}

// slowdown returns the factor by which a job class's mean run time has changed since the last mark, such as a deploy.
// For example, 2 means twice as slow. It returns 0 if the run time before or after the mark is unknown.
func slowdown(class apitypes.Class) float64 {
	if class.Before == nil || class.After == nil {
		return 0
	}

	succeededInBoth := class.Before.Succeeded != 0 && class.After.Succeeded != 0
	if !succeededInBoth || class.Before.RunMeanMS == 0 {
		return 0
	}
	return class.After.RunMeanMS / class.Before.RunMeanMS
}

type classReport struct {
	Classes []apitypes.Class `json:"classes"`
	apitypes.ClassList
	Backlog *apitypes.Backlog `json:"backlog,omitempty"`
}

// classes implements qserver classes. It prints up to three tables by job class: the attempts, their change since the
// last qserver mark and, if a queue is named, its backlog.
func classes(ctx context.Context, args, environ []string, stdout, stderr io.Writer) error {
	flags, server, asJSON := queueFlags("classes",
		`print JSON, as in /api/v1/classes; with QUEUE, it also has "backlog"`, environ)
	sort := flags.String("sort", "name|succeeded|failed|wait|run|p95|change", "name",
		"sort key; names ascend and numbers descend")
	state := flags.String("state", "ready|delayed|reserved|dead", "ready", "count the backlog in this state")
	var limit int
	flags.Func("n", "NUMBER", "0", "maximum number of rows per table; 0 for all", cli.Number(&limit, 0))
	var selected bulkRequest
	flags.Func("class", "NAME", "", "only this job class", listedNameFlag(&selected.Filter.Class))
	selected.registerSearchFlags(flags, "only job classes whose name has TEXT as whole words")

	operands, err := parseQueueArgs(flags, server, args, "[QUEUE]")
	if err != nil {
		return err
	}

	if err := checkClassesFlags(&selected, *sort, *state, operands); err != nil {
		return err
	}

	report, err := readClasses(ctx, server, operands, *state)
	if err != nil {
		return err
	}

	report.sortBy(classSortKeys[*sort])
	report.keepSelected(&selected, limit, stderr)
	if len(report.Classes) == 0 && selected.Filter.Search != nil {
		// Deferred, so that the hint follows the output.
		defer fmt.Fprintln(stderr, "-search matches whole words of a name, "+
			"in the same case unless you add -ignore-case; omit it to list all")
	}

	if *asJSON {
		return json.NewEncoder(stdout).Encode(report)
	}
	screen := withoutWidthLimit(cli.NewScreen(stdout, environ))
	return writeClassTables(screen, report, *state)
}

// checkClassesFlags returns a usage error if the flags of qserver classes are invalid or do not fit together.
func checkClassesFlags(selected *bulkRequest, sort, state string, operands []string) error {
	switch {
	case selected.Filter.IgnoreCase && selected.Filter.Search == nil:
		return errCaseWithoutSearch
	case classSortKeys[sort] == nil:
		validKeys := slices.Sorted(maps.Keys(classSortKeys))
		return cli.UsageError("classes: unknown sort key %q; use one of %s", sort, strings.Join(validKeys, ", "))
	case state != "ready" && len(operands) == 0:
		return cli.UsageError("classes: name a QUEUE with -state (qserver classes -help)")
	}
	return nil
}

// writeClassTables prints the attempts, the comparison and the backlog in the given state.
func writeClassTables(screen cli.Screen, report *classReport, state string) error {
	classesErr := writeClasses(screen, report)
	comparisonErr := writeComparison(screen, report)
	backlogErr := writeBacklog(screen, report.Backlog, state)
	return errors.Join(classesErr, comparisonErr, backlogErr)
}

// sortBy sorts the job classes by key, largest first. Ties are sorted by queue and then by class name.
func (r *classReport) sortBy(key func(apitypes.Class) float64) {
	slices.SortFunc(r.Classes, func(a, b apitypes.Class) int {
		byKeyDescending := cmp.Compare(key(b), key(a))
		byQueue := cmp.Compare(a.Queue, b.Queue)
		byClass := cmp.Compare(a.Class, b.Class)
		return cmp.Or(byKeyDescending, byQueue, byClass)
	})
}

// keepSelected reduces each table to the first limit job classes that match -class and -search. A limit of 0 keeps all
// that match.
func (r *classReport) keepSelected(selected *bulkRequest, limit int, stderr io.Writer) {
	omit := func(class string) bool {
		filter := selected.Filter
		if filter.Class != nil && class != *filter.Class {
			return true
		}
		return filter.Search != nil && !selected.search().In(class)
	}

	r.Classes = slices.DeleteFunc(r.Classes, func(row apitypes.Class) bool { return omit(row.Class) })
	r.Classes = limitRows(r.Classes, limit, stderr)

	if backlog := r.Backlog; backlog != nil {
		backlog.Classes = slices.DeleteFunc(backlog.Classes, func(row apitypes.ClassCount) bool {
			return omit(row.Class)
		})
		backlog.Classes = limitRows(backlog.Classes, limit, stderr)
	}
}

// readClasses requests all pages of the job class statistics. If operands names a queue, it requests only that
// queue's, and adds its backlog in the given state.
func readClasses(ctx context.Context, server *remote.Server, operands []string, state string) (*classReport, error) {
	report, err := fetchClassPages(ctx, server, operands)
	if err != nil {
		return nil, err
	}
	if len(operands) == 0 {
		return report, nil
	}

	report.Backlog, err = fetchClassBacklog(ctx, server, operands[0], state)
	if err != nil {
		return nil, err
	}
	return report, nil
}

// fetchClassPages fetches all pages of the job class statistics, and joins them into one report. It leaves the report's
// Backlog field for the caller to fill in.
func fetchClassPages(ctx context.Context, server *remote.Server, operands []string) (*classReport, error) {
	report := &classReport{Classes: []apitypes.Class{}}
	uri := withQuery(listPath("classes", operands), fullPageQuery())

	for uri != "" {
		var page struct {
			classReport
			Next string `json:"next"`
		}
		if err := server.Send(ctx, http.MethodGet, uri, nil, &page); err != nil {
			return nil, err
		}

		isForeign := func(class apitypes.Class) bool { return !server.Covers(class.Queue) }
		report.Classes = append(report.Classes, slices.DeleteFunc(page.Classes, isForeign)...)
		report.ClassList = page.ClassList // the header that each page repeats: start of counting, and last deploy
		uri = remote.NextPage(uri, page.Next)
	}
	return report, nil
}

// fetchClassBacklog requests the number of a queue's messages in the given state, by job class.
func fetchClassBacklog(ctx context.Context, server *remote.Server, queue, state string) (*apitypes.Backlog, error) {
	backlog := new(apitypes.Backlog)
	uri := withQuery(queuePath(queue, "backlog"), url.Values{"state": {state}})
	err := server.Send(ctx, http.MethodGet, uri, nil, backlog)

	queueRemoved := refusedWith(err, http.StatusNotFound) // an empty queue is removed, but its statistics remain
	if err != nil && !queueRemoved {
		return nil, err
	}
	return backlog, nil
}

// writeClasses prints the attempts of each job class. The column "skipped" appears only if a class has any.
//
//	succeeded  failed  wait    run   p95  trouble  queue  class
//	       40       2  1m1s  800ms  1.6s           mail   App\Sync
func writeClasses(screen cli.Screen, report *classReport) error {
	if len(report.Classes) == 0 {
		_, err := fmt.Fprintf(screen, "no attempts found since %s\n", wording.Moment(report.SinceMS))
		return err
	}
	fmt.Fprintf(screen, "attempts since %s\n", wording.Moment(report.SinceMS))

	headers := []string{">succeeded", ">failed"}
	anySkipped := slices.ContainsFunc(report.Classes, func(class apitypes.Class) bool { return class.Skipped > 0 })
	if anySkipped {
		headers = append(headers, ">skipped")
	}
	headers = append(headers, ">wait", ">run", ">p95", "trouble", "queue", "class")
	troubleColumn := slices.Index(headers, "trouble")

	table := cli.NewTable(headers...)
	for _, class := range report.Classes {
		table.Row(classAttemptsRow(class, anySkipped)...)
		table.Style(troubleColumn, cli.Yellow)
	}
	return table.Write(screen)
}

// classAttemptsRow returns the cells of one job class for writeClasses.
func classAttemptsRow(class apitypes.Class, withSkipped bool) []string {
	trouble := ""
	if class.FailingSinceMS != 0 {
		trouble = "failing"
	}

	row := []string{fmt.Sprint(class.Succeeded), countText(class.Failed)}
	if withSkipped {
		row = append(row, countText(class.Skipped))
	}
	return append(row,
		measuredTime(class.WaitMeanMS, class.Succeeded+class.Failed),
		measuredTime(class.RunMeanMS, class.Succeeded),
		measuredTime(class.RunP95MS, class.Succeeded),
		trouble,
		queueName(class.QueueEscaped),
		classLabel(class),
	)
}

// writeComparison prints each job class's run time and failure rate before and after the last mark, which is an event
// such as a deploy that qserver mark has recorded. Without a mark, it prints nothing.
//
//	run before  after  change  failed before  after  queue  class
//	     100ms   1.5s  15.00x             0%     0%  mail   App\Sync
func writeComparison(screen cli.Screen, report *classReport) error {
	if report.Mark == nil || len(report.Classes) == 0 {
		return nil
	}
	fmt.Fprintf(screen, "\nbefore and after the mark %s at %s\n",
		cli.Quoted(report.Mark.Text), wording.Moment(report.Mark.AtMS))

	formatPeriod := func(period *apitypes.ClassFigures) (run, failed string) {
		if period == nil || period.Succeeded+period.Failed == 0 {
			return "-", "-"
		}
		failureRate := float64(period.Failed) / float64(period.Succeeded+period.Failed)
		return measuredTime(period.RunMeanMS, period.Succeeded), wording.Percent(failureRate)
	}

	table := cli.NewTable(">run before", ">after", ">change", ">failed before", ">after", "queue", "class")
	for _, class := range report.Classes {
		runBefore, failedBefore := formatPeriod(class.Before)
		runAfter, failedAfter := formatPeriod(class.After)
		change := "-"
		if factor := slowdown(class); factor > 0 {
			change = fmt.Sprintf("%.2fx", factor)
		}

		queue := queueName(class.QueueEscaped)
		table.Row(runBefore, runAfter, change, failedBefore, failedAfter, queue, classLabel(class))
	}
	return table.Write(screen)
}

// writeBacklog prints the number of messages in a state, and a table of their job classes. backlog may be nil.
func writeBacklog(screen cli.Screen, backlog *apitypes.Backlog, state string) error {
	if backlog == nil {
		return nil
	}

	note := ""
	if backlog.ClassesPartial {
		note = fmt.Sprintf("; %d were read, and job classes may be missing", backlog.Scanned)
	}
	noun := cli.Plural(int(backlog.Total), "message")
	_, err := fmt.Fprintf(screen, "\n%d %s %s%s\n", backlog.Total, state, noun, note)
	if err != nil {
		return err
	}
	if len(backlog.Classes) == 0 {
		return nil
	}

	table := cli.NewTable(">"+state, "class") // > aligns right
	partlyScanned := backlog.Scanned < backlog.Total
	for _, row := range backlog.Classes {
		table.Row(lowerBoundText(row.Count, partlyScanned), className(row.Class))
	}
	return table.Write(screen)
}

// classLabel returns the name to print for a row of the statistics, which may sum up several job classes.
func classLabel(row apitypes.Class) string {
	if row.Other {
		return "(other job classes)"
	}
	return className(row.Class)
}

// measuredTime formats a wait or run time that was measured over a number of attempts. It returns "-" if there were
// none.
func measuredTime(ms float64, attempts int64) string {
	if attempts == 0 {
		return "-"
	}
	return elapsedText(ms)
}

// elapsedText formats a wait or run time more precisely than wording.Age, as in "2.5ms", "250ms" or "2.5s".
func elapsedText(ms float64) string {
	switch {
	case ms < 10:
		return strings.TrimSuffix(fmt.Sprintf("%.1f", ms), ".0") + "ms"
	case ms < 1000:
		return fmt.Sprintf("%.0fms", ms)
	case ms < 60_000:
		return fmt.Sprintf("%.1fs", ms/1000)
	}
	return wording.Age(int64(ms))
}

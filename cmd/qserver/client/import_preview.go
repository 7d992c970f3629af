package client

import (
	"errors"
	"fmt"
	"io"
	"time"

	"qserver/cmd/qserver/cli"
	"qserver/internal/apitypes"
	"qserver/jobs/jobinfo"
	"qserver/storage/queue"
)

var importWindowText = fmt.Sprintf("For %d days, repeating this import stores no job twice.",
	apitypes.ImportWindow/(24*time.Hour))

// importCounts counts the jobs of an import. docs/import.md describes the reasons for skipping a job.
type importCounts struct {
	Selected int64 `json:"selected"` // the sum of the next six
	Missing  int64 `json:"missing"`
	Present  int64 `json:"present"`
	Repeated int64 `json:"repeated"`
	Expired  int64 `json:"expired"`
	Replaced int64 `json:"replaced"`
	TooLarge int64 `json:"too_large"`

	// These divide Missing by the state in the source.
	Ready   int64 `json:"ready"`
	Delayed int64 `json:"delayed"`
	Dead    int64 `json:"dead"`

	// These are parts of Missing.
	BecameDue   int64 `json:"became_due"`      // delayed in the source, but due by now
	OlderKeyed  int64 `json:"older_keyed"`     // older than -since, but with a key
	Outdated    int64 `json:"outdated"`        // replace the version that the server has from its backup
	Early       int64 `json:"early"`           // delayed, but made ready because an ordered group waits for them
	Members     int64 `json:"batch_members"`   // lose their unfinished batch
	Callbacks   int64 `json:"batch_callbacks"` // lose their batch's result
	Imported    int64 `json:"imported"`
	SkippedLate int64 `json:"skipped_late"` // no longer missing when they were sent

	// These are not selected.
	DeadLeftOut  int64 `json:"dead_left_out"`
	LiveLeftOut  int64 `json:"live_left_out"`
	OlderLeftOut int64 `json:"older_left_out"`
	Unread       int64 `json:"unread"`  // -search cannot read the whole body
	Corrupt      int64 `json:"corrupt"` // unreadable rows and pages, not jobs
}

// done returns for how many of the missing jobs the server has responded.
func (c importCounts) done() int64 { return c.Imported + c.SkippedLate }

// incompleteError returns an error if the import cannot do all that was asked for.
func (im *importer) incompleteError(total importCounts) error {
	if total.Corrupt > 0 {
		return cli.WithCode(cli.ExitData, fmt.Errorf("it is corrupt in %s, whose jobs are left out; see qserver check",
			countOf(total.Corrupt, "place")))
	}
	if total.TooLarge > 0 {
		return cli.WithCode(cli.ExitNotDone, fmt.Errorf("%s left out: raise the server's -max-item-size, and repeat",
			countOf(total.TooLarge, "job")))
	}
	if total.Selected == 0 && im.since == nil { // it is no failure if a backup lacks nothing
		return cli.WithCode(cli.ExitNotDone, errors.New("none of its jobs is selected"))
	}
	return nil
}

// total adds up the counts of all queues.
func (im *importer) total() (sum importCounts) {
	for _, plan := range im.plans {
		sum.Selected += plan.Selected
		sum.Missing += plan.Missing
		sum.Present += plan.Present
		sum.Repeated += plan.Repeated
		sum.Expired += plan.Expired
		sum.Replaced += plan.Replaced
		sum.TooLarge += plan.TooLarge
		sum.Ready += plan.Ready
		sum.Delayed += plan.Delayed
		sum.Dead += plan.Dead
		sum.BecameDue += plan.BecameDue
		sum.OlderKeyed += plan.OlderKeyed
		sum.Outdated += plan.Outdated
		sum.Early += plan.Early
		sum.Members += plan.Members
		sum.Callbacks += plan.Callbacks
		sum.Imported += plan.Imported
		sum.SkippedLate += plan.SkippedLate
		sum.DeadLeftOut += plan.DeadLeftOut
		sum.LiveLeftOut += plan.LiveLeftOut
		sum.OlderLeftOut += plan.OlderLeftOut
		sum.Unread += plan.Unread
		sum.Corrupt += plan.Corrupt
	}
	return sum
}

// countOf returns a text such as "2 jobs".
func countOf(count int64, noun string) string {
	return fmt.Sprint(count, " ", cli.Plural(int(count), noun))
}

const maxImportSamples = 5

// appendSample adds row to the samples of a preview, unless there are enough.
func appendSample(samples []apitypes.Message, row *queue.Row, state importStates) []apitypes.Message {
	if len(samples) == maxImportSamples {
		return samples
	}

	stateName := "ready"
	if state == importDead {
		stateName = "dead"
	} else if state.has(importDelayed) {
		stateName = "delayed"
	}

	const previewBytes = 200
	return append(samples, apitypes.Message{
		ID:      row.ID,
		State:   stateName,
		Key:     fieldsOf(row).Key,
		Job:     jobinfo.Describe(row.Body),
		Preview: string(row.Body[:min(len(row.Body), previewBytes)]),
	})
}

// writePreview prints what the import would do, and what it leaves out. description is that of the source.
func (im *importer) writePreview(w io.Writer, description string) {
	screen := cli.NewScreen(w, nil)
	fmt.Fprintf(w, "%s: %s", cli.Printable(im.source), description)

	var samples []apitypes.Message
	table := cli.NewTable("queue", ">selected", ">to import", ">ready", ">delayed", ">dead")
	for _, plan := range im.plans {
		table.Row(cli.Printable(plan.Queue), fmt.Sprint(plan.Selected), fmt.Sprint(plan.Missing),
			fmt.Sprint(plan.Ready), fmt.Sprint(plan.Delayed), fmt.Sprint(plan.Dead))
		samples = firstRows(append(samples, plan.samples...), maxImportSamples)
	}
	table.Write(screen)

	total := im.total()
	if len(samples) > 0 && im.showsSamples() {
		sampleTable(samples, screen.Width).Write(screen)
		if more := total.Missing - int64(len(samples)); more > 0 {
			fmt.Fprintf(w, "and %d more\n", more)
		}
	}

	note := func(count int64, noun, text string) {
		if count > 0 {
			fmt.Fprintln(w, fold(countOf(count, noun)+" "+text, screen.Width))
		}
	}
	note(total.Present, "job", "skipped: still in the queue, or among its dead letters")
	note(total.Repeated, "job", "skipped: imported before; after another purge, pass -again with a new label")
	note(total.Expired, "job", "skipped: expired")
	note(total.Replaced, "job", "skipped: the server has another version, or the source a newer one; the IDs are the source's")
	for _, plan := range im.plans {
		im.writeIDs(w, plan, plan.replacedSamples)
	}
	note(total.TooLarge, "job", "left out: larger than the server's -max-item-size")
	for _, plan := range im.plans {
		im.writeIDs(w, plan, plan.tooLargeSamples)
	}
	note(total.Unread, "job", "left out: -search cannot read the whole body")
	if im.since != nil {
		cutoff := time.UnixMilli(im.since.firstMS).Format("2006-01-02 15:04:05 -07:00")
		note(total.OlderLeftOut, "job", "left out: enqueued before "+cutoff)
		note(total.Outdated, "job", "will replace an older version from the backup")
		note(total.OlderKeyed, "older job", "with a key will be imported, in case a producer has replaced the body since")
	}
	note(total.LiveLeftOut, "job", "left out by -state")
	note(total.DeadLeftOut, "dead letter", "left out; -state dead imports dead letters, and -dead makes them ready")
	if im.deadAsReady {
		note(total.Dead, "dead letter", "will become ready")
	} else {
		note(total.Dead, "dead letter", "will stay dead, and will not run")
	}
	note(total.BecameDue, "delayed job", "became due after this data was saved, and may have run")
	note(total.Early, "job", "will be retried at once, to stay first in an ordered group")
	note(total.Members, "batch member", "will be enqueued outside any batch")
	note(total.Callbacks, "callback", "will be enqueued without a batch's result")
	note(int64(len(im.lostBatches)), "callback", "left out: unfinished batches are not imported")
	var batches firstLines
	for _, batch := range im.lostBatches {
		batches.add(batch)
	}
	batches.write(w, func(batch string) string { return "  batch " + cli.Quoted(batch) + "\n" })

	if total.Missing > 0 && im.again != nil {
		fmt.Fprintln(w, "With -again, jobs that an earlier import has left in the queue will be there twice.")
	}
	if total.Missing > 0 && im.to != nil {
		fmt.Fprintf(w, "The jobs go to %s, and are compared only with that queue.\n", cli.Quoted(*im.to))
	}
	if total.Missing > total.Dead || (total.Dead > 0 && im.deadAsReady) {
		fmt.Fprintln(w, "Jobs that have run since this data was saved will run again.")
		fmt.Fprintln(w, "So will jobs that were canceled, or replaced by a job that has finished.")
	}
	if total.Missing > 0 {
		fmt.Fprintln(w, "Queue settings and recurring jobs are not imported.")
		fmt.Fprintln(w, importWindowText)
	}
}

// writeTakenKeys says how to import the jobs whose keys other jobs have. Only the operator knows which are newer.
func (im *importer) writeTakenKeys(w io.Writer) {
	for _, plan := range im.plans {
		if plan.takenKeys.count == 0 {
			continue
		}

		fmt.Fprintf(w, "WARNING: %s keeps its own version of %s with a key, which may be the older one.\n",
			cli.Quoted(plan.To), countOf(plan.takenKeys.count, "job"))
		fmt.Fprintln(w, "Where you want the source's version instead, cancel the key, and then repeat this import:")
		plan.takenKeys.write(w, func(key string) string {
			return suggestedLine("cancel", im.server.TypedName(plan.To), key, im.serverFlags.words)
		})
	}
}

// firstLines keeps the first items of a list, and counts all of them.
type firstLines struct {
	items []string
	count int64
}

func (f *firstLines) add(item string) {
	const maxLines = 100
	if f.count++; f.count <= maxLines {
		f.items = append(f.items, item)
	}
}

// write prints a line for each of the first items, and the number of the others.
func (f *firstLines) write(w io.Writer, line func(string) string) {
	for _, item := range f.items {
		fmt.Fprint(w, line(item))
	}
	if others := f.count - int64(len(f.items)); others > 0 {
		fmt.Fprintf(w, "  and %d more\n", others)
	}
}

// writeIDs names messages of the plan's queue that the operator may have to look at.
func (im *importer) writeIDs(w io.Writer, plan *importPlan, messages []apitypes.Message) {
	for _, msg := range messages {
		fmt.Fprintf(w, "  message %d in %s", msg.ID, cli.Quoted(plan.Queue))
		if msg.Key != "" && im.showsSamples() {
			fmt.Fprintf(w, ", key %s", cli.Quoted(msg.Key))
		}
		fmt.Fprintln(w)
	}
}

package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/maintenance"
	"qserver/storage/checkpoint"
	"qserver/storage/settings"
)

func importCommand() cli.Command {
	return cli.Command{
		Name:  "import",
		Usage: "FILE|DIR [flags]",
		Short: "enqueue a backup's jobs",
		Help: `Enqueues the jobs of a backup, or of a stopped server's data directory, into a running server.
Shows a preview and asks for confirmation first. For -, it reads a backup from standard input.
It never changes its source, and needs space in TMPDIR for a copy of the data.

  qserver import 2027-01-02.qbak -queue mail -state delayed
  qserver import 2027-01-02.qbak -queue mail -to review
  sudo qserver import /var/lib/qserver.old -since 03:00 -dry-run

Jobs that have run since the backup run again. A job is skipped if it is still in its queue, or
if another job has its key. ` + importWindowText + `
`,
		Run: importJobs,
	}
}

// importer is one run of qserver import. Its method plan asks the server which of the selected jobs it lacks, and
// send enqueues those.
type importer struct {
	*bulkCommand
	serverFlags *typedFlags

	source   string
	queues   *string // the value of -queue; nil selects all
	selected bulkRequest
	states   importStates
	since    *importCutoff // nil selects all
	to       *string       // nil: each job goes to the queue that it was in
	again    *string

	deadAsReady bool // the flag -dead

	file            *checkpoint.File // a copy of the source
	restoredID      uint64           // of file
	savedMS         int64            // when the source was saved, in Unix ms
	progress        *cli.Progress
	plans           []*importPlan
	jobs            *plannedJobs // the missing ones of all plans
	batchesLeftOut  int64
	lostBatches     []string // the references of those that the server may lack
	serverResponded bool
}

// importJobs implements qserver import.
func importJobs(ctx context.Context, args, environ []string, stdout, stderr io.Writer) error {
	flags, bulk := bulkFlags("import", "print the counts of each queue as JSON", environ, stdout, stderr)
	im := &importer{bulkCommand: bulk, serverFlags: noteFlags(flags)}
	flags.Func("queue", "NAME", "",
		"only this queue, a list such as mail,news, or a pattern such as 'mail.*'", func(text string) error {
			im.queues = &text
			return nil
		})
	im.selected.registerJobFlags(flags)
	im.selected.registerGroupFlag(flags)
	flags.Func("state", "ready|delayed|dead|all", "",
		"only jobs that had this state in the backup, or one of a list; running jobs count as ready, and dead "+
			"letters stay dead (default ready,delayed)", im.states.add)
	flags.BoolVar(&im.deadAsReady, "dead", "also import dead letters; they become ready, and so run again")
	flags.Func("since", "TIME", "",
		"only jobs enqueued since then, and jobs with a key, which may have been replaced; TIME is 2h, 14:00 or "+
			"'2027-01-02 14:00', or the value that qserver restore prints (with that, a job also replaces the "+
			"backup's version of it)", func(text string) (err error) {
			im.since, err = parseImportCutoff(text, time.Now())
			return err
		})
	flags.Func("to", "QUEUE", "", "enqueue the jobs of one queue into this other queue", func(text string) error {
		im.to = &text
		return settings.Scope{Name: text}.Check()
	})
	flags.Func("again", "LABEL", "",
		"ignore earlier imports, even if their jobs are still in the queue, as after a second purge; to resume, "+
			"pass the same LABEL", nameFlag(&im.again))

	operands, err := parseQueueArgs(flags, im.server, args, "FILE|DIR")
	if err != nil {
		return err
	}
	im.source = operands[0]

	if im.to != nil {
		if *im.to, err = im.server.StoredQueue(*im.to); err != nil {
			return err
		}
	}

	if err := im.selected.checkIgnoreCase(); err != nil {
		return err
	}
	if err := im.resolveStates(); err != nil {
		return err
	}
	if im.source == "-" && !im.yes && !im.dryRun {
		return cli.UsageError("the backup is on standard input, so there is no way to confirm: pass -dry-run or -yes")
	}
	if _, err := im.server.Nodes(); err != nil {
		return err
	}

	if err := im.run(ctx); err != nil {
		return fmt.Errorf("import %s: %w", im.source, err)
	}
	return nil
}

// run previews the import, asks for confirmation, performs it and prints the result.
func (im *importer) run(ctx context.Context) error {
	im.progress = cli.NewProgress(im.commentary())
	description, err := im.openSource(ctx)
	if err != nil {
		return fmt.Errorf("%w; nothing was imported", err)
	}
	defer im.file.Close()
	defer im.jobs.file.Close()

	if err := im.plan(ctx); err != nil {
		return fmt.Errorf("%w; nothing was imported", err)
	}

	previewTo := im.commentary()
	if im.dryRun && !im.asJSON {
		previewTo = im.stdout
	}
	im.writePreview(previewTo, description)

	total := im.total()
	if total.Missing > 0 && !im.yes && !im.dryRun {
		what := fmt.Sprintf("enqueue %s on %s", countOf(total.Missing, "job"), im.serverName())
		if err := cli.Confirm(what, os.Stdin, im.stderr); err != nil {
			return err
		}
	}

	if !im.dryRun {
		err = im.send(ctx)
	}
	err = errors.Join(err, im.writeResult(description), im.incompleteError(total))
	im.writeTakenKeys(im.commentary())
	return err
}

// openSource sets im.file, im.savedMS and im.jobs, and returns a description of the source. A signal ends it without
// leaving files behind.
func (im *importer) openSource(ctx context.Context) (description string, err error) {
	ctx, stop := cli.Stoppable(ctx)
	defer stop()

	private, err := maintenance.NewPrivateCopy(ctx, im.source, im.progress.Report)
	im.file, im.savedMS = private.File, private.SavedAt.UnixMilli()
	if err != nil {
		return "", err
	}

	im.jobs, err = newPlannedJobs()
	if err == nil && ctx.Err() != nil {
		err = errors.Join(context.Cause(ctx), im.jobs.file.Close())
	}
	if err != nil {
		return "", errors.Join(err, im.file.Close())
	}
	return private.Description, nil
}

// writeResult prints what the import has done, even if it has stopped early.
func (im *importer) writeResult(description string) error {
	total := im.total()
	if im.asJSON {
		return json.NewEncoder(im.stdout).Encode(struct {
			DryRun bool   `json:"dry_run"`
			Server string `json:"server"`
			Source string `json:"source"`
			importCounts
			BatchesLeftOut int64         `json:"batches_left_out"`
			Queues         []*importPlan `json:"queues"`
		}{im.dryRun, im.serverName(), strings.TrimSpace(description), total, im.batchesLeftOut, im.plans})
	}

	result := countOf(total.Imported, "job") + " imported"
	if im.dryRun {
		result = "dry run: would import " + countOf(total.Missing, "job") + "; nothing was changed"
	}
	if total.SkippedLate > 0 {
		result += fmt.Sprintf("; %d more were already stored, had expired, or had their key taken", total.SkippedLate)
	}
	_, err := fmt.Fprintln(im.stdout, result)
	return err
}

// serverName returns the address of the node that serves the import.
func (im *importer) serverName() string {
	node := im.server.CurrentNode()
	return node.Address + node.Prefix
}

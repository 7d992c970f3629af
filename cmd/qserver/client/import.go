package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/maintenance"
	"qserver/storage/checkpoint"
)

func importCommand() cli.Command {
	return cli.Command{
		Name:  "import",
		Usage: "FILE|DIR [flags]",
		Short: "enqueue the jobs of a backup or data directory",
		Help: `Enqueues the jobs of a backup, or of a stopped server's data directory, into a running server.
Shows a preview and asks for confirmation first. For -, it reads a backup from standard input.
It never changes its source, and needs space in TMPDIR for a copy of the data.

  qserver import 2027-01-02.qbak -queue mail
  sudo qserver import /var/lib/qserver.old -dry-run

Jobs that have run since the backup run again. A job is skipped if it is still in its queue, or
if another job has its key. ` + importWindowText + `

  -queue NAME      only this queue, a list such as mail,news, or a pattern such as 'mail.*'
` + jobHelp + caseHelp + `  -group NAME      only messages of this message group
  -dead            also import dead letters; they become ready, and so run again
  -again LABEL     ignore earlier imports, even if their jobs are still in the queue, as after
                   a second purge; to resume, pass the same LABEL
  -yes             skip confirmation
` + dryRunHelp + serverHelp + `  -json            print the counts of each queue as JSON
`,
		Run: importJobs,
	}
}

// importer is one run of qserver import. Its method plan asks the server which of the selected jobs it lacks, and
// send enqueues those.
type importer struct {
	*bulkCommand
	source   string
	queues   *string // the value of -queue; nil selects all
	selected bulkRequest
	dead     bool
	again    *string

	file            *checkpoint.File // a copy of the source
	progress        *cli.Progress
	plans           []*importPlan
	batchesLeftOut  int64
	serverResponded bool
}

// importJobs implements qserver import.
func importJobs(ctx context.Context, args, environ []string, stdout, stderr io.Writer) error {
	flags, bulk := bulkFlags("import", environ, stdout, stderr)
	im := &importer{bulkCommand: bulk}
	flags.Func("queue", "", func(text string) error {
		im.queues = &text
		return nil
	})
	im.selected.registerJobFlags(flags)
	im.selected.registerIgnoreCaseFlag(flags)
	flags.Func("group", "", nameFlag(&im.selected.Filter.Group))
	flags.BoolVar(&im.dead, "dead", false, "")
	flags.Func("again", "", nameFlag(&im.again))

	operands, err := cli.Parse(flags, args, "FILE|DIR")
	if err != nil {
		return err
	}
	im.source = operands[0]

	if filter := im.selected.Filter; filter.IgnoreCase && filter.Search == nil {
		return errCaseWithoutSearch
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
	return errors.Join(err, im.writeResult(description), total.incompleteError())
}

// openSource sets im.file, and returns a description of the source. A signal ends it without leaving files behind.
func (im *importer) openSource(ctx context.Context) (description string, err error) {
	ctx, stop := cli.Stoppable(ctx)
	defer stop()

	im.file, description, err = maintenance.OpenPrivateCopy(ctx, im.source, im.progress.Report)
	if err == nil && ctx.Err() != nil {
		err = errors.Join(context.Cause(ctx), im.file.Close())
	}
	return description, err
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

package maintenance

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"text/tabwriter"

	"qserver/cmd/qserver/cli"
	"qserver/internal/shell"
	"qserver/replication/cluster"
	"qserver/storage"
	"qserver/storage/backupfile"
	"qserver/storage/datadir"
	"qserver/storage/offline"
)

func checkCommand() cli.Command {
	return cli.Command{
		Name:  "check",
		Usage: "[-json] DIR|FILE",
		Short: "verify data or a backup",
		Help: `Verifies every checksum in the data directory DIR and prints each queue's message count,
without modifying anything. If it finds corruption, it prints the file, the offset, the
affected messages and the repair command, and exits with status 65.

It also finds missing files, and verifies the Raft log of a cluster node.
Exits with status 75 if a server is using DIR; run qserver status instead.

Given a backup FILE, or - for standard input, it verifies everything that qserver restore does.
It unpacks the backup into TMPDIR, which needs as much free space as the restored data.
A backup that lacks corrupt messages fails with status 65, although it can be restored.
`,
		Run: check,
	}
}

// check implements qserver check, which verifies a backup or a stopped server's data directory, and prints what it
// contains. It fails with ExitData if it finds corruption. offline.Check locks the data directory while it reads.
func check(ctx context.Context, args, _ []string, stdout, stderr io.Writer) error {
	flags := cli.NewFlags("check")
	asJSON := flags.Bool("json", "print JSON")
	newest := flags.Bool("newest",
		"of several FILEs, verify the backup that was taken last, by the time that each records. Prints only its "+
			"name, and the report on standard error. Fails if that backup is corrupt, or if any file's time "+
			"cannot be read")
	operands, err := cli.ParseOperands(flags, args)
	switch {
	case err != nil:
		return err
	case *newest:
		return checkNewest(ctx, operands, *asJSON, stdout, stderr)
	case len(operands) == 0:
		return cli.UsageError("check: DIR is missing (qserver check -help)")
	case len(operands) > 1:
		return cli.UsageError("check: unexpected argument %q (qserver check -help)", operands[1])
	}

	path := operands[0]
	info, err := os.Stat(path)
	if err != nil && path != "-" && !isBadPath(err) {
		return err
	}

	isFile := err == nil && !info.IsDir()
	if path == "-" || isFile {
		return checkBackup(ctx, path, *asJSON, stdout, stderr)
	}
	return checkDirectory(path, *asJSON, stdout, stderr)
}

// checkDirectory implements qserver check for a data directory.
func checkDirectory(path string, asJSON bool, stdout, stderr io.Writer) error {
	dir, err := useDataDir(path) // if run as root, this switches to the data's owner
	if err != nil {
		return err
	}

	repairCommand := "qserver repair " + shell.Quote(path) // dir may be a relative path
	report, err := checkStoreAndCluster(dir, repairCommand, cli.NewTerminalProgress(stderr).Report)
	if err != nil {
		return dataDirError("check", path, err)
	}

	// A failure to print must not hide the corruption.
	var writeErr error
	if asJSON {
		writeErr = json.NewEncoder(stdout).Encode(newCheckJSON(report))
	} else {
		writeErr = writeCheck(stdout, report)
	}

	if count := len(report.Problems); count > 0 {
		corrupt := fmt.Errorf("check %s: %w: %d %s", dir, storage.ErrCorrupt, count, cli.Plural(count, "problem"))
		return errors.Join(cli.WithCode(cli.ExitData, corrupt), writeErr)
	}
	return writeErr
}

// checkStoreAndCluster verifies all files in dir, and recommends repairCommand for the store's problems.
func checkStoreAndCluster(dir, repairCommand string, progress offline.Progress) (offline.CheckReport, error) {
	report, err := offline.Check(dir, progress)
	if err != nil {
		return report, err
	}

	for i := range report.Problems {
		report.Problems[i].Repair = repairCommand
	}

	err = checkCluster(dir, &report)
	return report, err
}

// checkCluster verifies a cluster node's own files. It adds corruption to the report, and returns any other error.
// report must be the result of offline.Check for dir. The cluster files are compared with the store's extent only if
// that check found no problem. cluster.CheckFiles locks the cluster's subdirectory, so the caller must not hold that
// lock.
func checkCluster(dir string, report *offline.CheckReport) error {
	storeExtent := &report.Extent
	if len(report.Problems) > 0 {
		storeExtent = nil // skips the comparison
	}

	err := cluster.CheckFiles(dir, storeExtent)
	if !errors.Is(err, storage.ErrCorrupt) {
		return err
	}

	const unknown = -1
	report.Problems = append(report.Problems, offline.Problem{
		File:     filepath.Join(dir, datadir.ClusterName),
		Offset:   unknown,
		Messages: unknown,
		What:     strings.TrimSuffix(err.Error(), "; "+cluster.Advice),
		Repair:   cluster.Advice,
	})
	return nil
}

// writeCheck prints a table of the queues, the totals, and any warnings and problems.
func writeCheck(w io.Writer, report offline.CheckReport) error {
	out := bufio.NewWriter(w) // Flush returns the first error of any write
	writeCheckTable(out, report)

	if report.CutFrames > 0 {
		fmt.Fprintf(out, "the log ends in %d unsynced %s, which the next start will truncate\n",
			report.CutFrames, cli.Plural(report.CutFrames, "frame"))
	}
	if report.NoSuccessor && len(report.Problems) == 0 {
		fmt.Fprintln(out, "warning: the last segment has no successor: "+
			"this is harmless after a crash or a repair, but a copied directory may be incomplete")
	}

	writeCheckProblems(out, report.Problems)
	return out.Flush()
}

// writeCheckTable prints a row for each queue, and the totals.
func writeCheckTable(w *bufio.Writer, report offline.CheckReport) {
	table := tabwriter.NewWriter(w, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprint(table, "messages\tready\tdelayed\tdead\tbytes\t  queue\n")

	var messages int64
	for _, q := range report.Queues {
		messages += q.Items

		// Reserved messages are counted as ready, because no server has the directory open.
		ready := q.Ready + q.Reserved
		fmt.Fprintf(table, "%d\t%d\t%d\t%d\t%d\t  %s\n", q.Items, ready, q.Delayed, q.Dead, q.Bytes, cli.Quoted(q.Name))
	}
	_ = table.Flush() // w keeps the error

	fmt.Fprintf(w, "\n%d %s in %d %s; %d tree rows and %d log records read\n",
		messages, cli.Plural(int(messages), "message"),
		len(report.Queues), cli.Plural(len(report.Queues), "queue"),
		report.TreeRows, report.Records)
}

// writeCheckProblems prints the problems and what to do before a repair, or that there are none.
func writeCheckProblems(w *bufio.Writer, problems []offline.Problem) {
	if len(problems) == 0 {
		fmt.Fprintln(w, "no problem found")
		return
	}

	for _, problem := range problems {
		fmt.Fprintf(w, "\n%s\n", problemText(problem))
	}
	fmt.Fprintln(w, "\n"+datadir.BeforeRepair)
}

// problemText describes where a problem is, how many messages it affects and how to repair it. A negative offset or
// message count means that it is unknown.
func problemText(problem offline.Problem) string {
	text := "PROBLEM " + problem.File
	if problem.Offset >= 0 {
		text += fmt.Sprintf(" at offset %d", problem.Offset)
	}
	text += ": " + problem.What

	if problem.Messages >= 0 {
		text += fmt.Sprintf("\n  affected: %d %s", problem.Messages, cli.Plural(int(problem.Messages), "message"))
	} else {
		text += "\n  affected: an unknown number of messages"
	}

	if problem.Repair != "" {
		text += "\n  repair:   " + problem.Repair
	}
	return text
}

// checkJSON is what qserver check -json prints.
type checkJSON struct {
	Queues    []queueJSON `json:"queues"`
	Records   int64       `json:"log_records"`
	TreeRows  int64       `json:"tree_rows"`
	CutFrames int         `json:"cut_frames"`

	NoSuccessor bool `json:"last_segment_without_successor,omitempty"`

	Problems []problemJSON `json:"problems"`

	Backup *backupfile.Header `json:"backup,omitempty"`
}

type queueJSON struct {
	Name    string `json:"name"`
	Items   int64  `json:"items"`
	Ready   int64  `json:"ready"`
	Delayed int64  `json:"delayed"`
	Dead    int64  `json:"dead"`
	Bytes   int64  `json:"bytes"`
}

type problemJSON struct {
	File     string `json:"file"`
	Offset   int64  `json:"offset"` // -1: unknown
	What     string `json:"what"`
	Messages int64  `json:"messages"` // -1: unknown
	Repair   string `json:"repair,omitempty"`
}

// newCheckJSON converts a report to the output of qserver check -json. Empty lists are encoded as [], not null.
func newCheckJSON(report offline.CheckReport) checkJSON {
	out := checkJSON{
		Queues:      []queueJSON{},
		Records:     report.Records,
		TreeRows:    report.TreeRows,
		CutFrames:   report.CutFrames,
		NoSuccessor: report.NoSuccessor,
		Problems:    []problemJSON{},
	}

	for _, q := range report.Queues {
		out.Queues = append(out.Queues, queueJSON{
			Name:    q.Name,
			Items:   q.Items,
			Ready:   q.Ready + q.Reserved, // reserved messages count as ready while no server runs
			Delayed: q.Delayed,
			Dead:    q.Dead,
			Bytes:   q.Bytes,
		})
	}

	for _, problem := range report.Problems {
		out.Problems = append(out.Problems, problemJSON(problem))
	}
	return out
}

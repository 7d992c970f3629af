package maintenance

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"qserver/cmd/qserver/cli"
	"qserver/internal/shell"
	"qserver/replication/cluster"
	"qserver/storage/offline"
)

func repairCommand() cli.Command {
	return cli.Command{
		Name:  "repair",
		Usage: "[-cut] DIR",
		Short: "recover corrupt data",
		Help: `Recovers the corrupt data directory DIR. It keeps every intact message, including those after
the corruption, and reports what was lost, by queue. Corrupt files are preserved as NAME.damaged.
It retries a failed read, and skips a block that stays unreadable. If the whole disk is failing,
it exits with status 74.

Run qserver check first to see which messages are affected without modifying anything.
Exits with status 75 if a server is using DIR.
`,
		Run: repair,
	}
}

// repair implements qserver repair, which recovers the intact messages of a stopped server's corrupt data directory,
// and prints what was lost.
func repair(_ context.Context, args, _ []string, stdout, stderr io.Writer) error {
	flags := cli.NewFlags("repair")
	cut := flags.Bool("cut",
		"truncate the update log at the first corrupt record, which restores a consistent point-in-time state")
	operands, err := cli.Parse(flags, args, "DIR")
	if err != nil {
		return err
	}

	dir, err := useDataDir(operands[0])
	if err != nil {
		return err
	}

	isMember, err := cluster.CheckMember(dir)
	if err != nil {
		return reportFailedRepair(stdout, offline.RepairReport{}, dataDirError("repair", operands[0], err))
	}

	printLosses := func(missing []string) error { return writeLosses(stdout, missing) }
	report, err := offline.Repair(dir, *cut, cli.NewProgress(stderr).Report, printLosses)
	if err != nil {
		return reportFailedRepair(stdout, report, dataDirError("repair", operands[0], err))
	}

	if !isMember {
		return writeRepair(stdout, report)
	}

	// The repair does not cover a cluster node's Raft log, so check whether the node can rejoin. The verdict is printed
	// even if that check fails.
	verdict, checkErr := nodeVerdict(dir, report, stderr)
	writeErr := writeVerdict(stdout, report, verdict)
	return errors.Join(checkErr, writeErr)
}

// reportFailedRepair prints what a repair had done before it failed with err, and adds the directory's state to err.
func reportFailedRepair(w io.Writer, report offline.RepairReport, err error) error {
	if len(report.Kept) > 0 || len(report.Missing) > 0 {
		const verdict = "the repair is unfinished: run it again before you start the server"
		return errors.Join(fmt.Errorf("%w; %s", err, verdict), writeVerdict(w, report, verdict))
	}

	if cli.ExitCode(err) == cli.ExitIO {
		return fmt.Errorf("%w; no data was changed", err)
	}
	return err
}

const readyVerdict = "the directory is ready to use"

// nodeVerdict checks a cluster node whose store has been repaired, and returns the conclusion to print, even with
// an error. Only other nodes can replace its Raft log.
func nodeVerdict(dir string, report offline.RepairReport, stderr io.Writer) (string, error) {
	const uncheckedVerdict = "the cluster files were not checked"

	checked, err := offline.Check(dir, cli.NewProgress(stderr).Report)
	if err != nil {
		return uncheckedVerdict, dataDirError("repair", dir, err)
	}
	if err := checkCluster(dir, &checked); err != nil {
		return uncheckedVerdict, dataDirError("repair", dir, err)
	}

	if len(checked.Problems) > 0 {
		err := fmt.Errorf("repair %s: %s; %s", dir, checked.Problems[0].What, cluster.Advice)
		return "this node cannot rejoin with its data", cli.WithCode(cli.ExitData, err)
	}
	if len(report.Missing) > 0 {
		return "start the node, which fetches what it lacks from the others; " +
			"if none survives, run qserver cluster recover " + shell.Quote(dir), nil
	}
	return readyVerdict, nil
}

// writeRepair prints the report of a repair that has left the directory ready to use.
func writeRepair(w io.Writer, report offline.RepairReport) error {
	return writeVerdict(w, report, readyVerdict)
}

// writeLosses prints losses that a repair is about to make permanent.
func writeLosses(w io.Writer, missing []string) error {
	var text strings.Builder
	for _, what := range missing {
		fmt.Fprintf(&text, "missing: %s\n", what)
	}
	return writeRepairText(w, text.String())
}

// writeVerdict prints which corrupt files a repair has kept, followed by the verdict. writeLosses has printed the rest.
func writeVerdict(w io.Writer, report offline.RepairReport, verdict string) error {
	return writeRepairText(w, verdictText(report, verdict))
}

// writeRepairText prints a part of a repair's report. If that fails, the error has the text instead.
func writeRepairText(w io.Writer, text string) error {
	if _, err := io.WriteString(w, text); err != nil {
		return fmt.Errorf("print the result of the repair: %w\n%s", err, strings.TrimSuffix(text, "\n"))
	}
	return nil
}

// verdictText returns the lines that writeVerdict prints.
func verdictText(report offline.RepairReport, verdict string) string {
	var text strings.Builder
	for _, name := range report.Kept {
		fmt.Fprintf(&text, "kept: %s\n", name)
	}

	nothingRepaired := len(report.Kept) == 0 && len(report.Missing) == 0
	if nothingRepaired { // omit the count of intact records: 0 would read like a total loss
		if verdict == readyVerdict {
			text.WriteString("no corruption was found\n")
		}
		return text.String() + verdict + "\n"
	}

	fmt.Fprintf(&text, "%d intact records and rows; %s\n"+
		"undamaged files are not counted; qserver check lists the messages\n", report.Intact, verdict)
	return text.String()
}

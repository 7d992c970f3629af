package maintenance

import (
	"context"
	"errors"
	"fmt"
	"io"

	"qserver/cmd/qserver/cli"
	"qserver/internal/shell"
	"qserver/replication/cluster"
	"qserver/storage/offline"
)

func repairCommand() cli.Command {
	return cli.Command{
		Name:  "repair",
		Usage: "[-cut] DIR",
		Short: "recover a corrupt data directory",
		Help: `Recovers the corrupt data directory DIR. It keeps every intact message, including those after
the corruption, and reports what was lost. Corrupt files are preserved as NAME.damaged.

Run qserver check first to see which messages are affected without modifying anything.
Exits with status 75 if a server is using DIR.

  -cut   truncate the update log at the first corrupt record, which restores a consistent
         point-in-time state
`,
		Run: repair,
	}
}

// repair implements qserver repair, which recovers the intact messages of a stopped server's corrupt data directory,
// and prints what was lost.
func repair(_ context.Context, args, _ []string, stdout, stderr io.Writer) error {
	flags := cli.NewFlags("repair")
	cut := flags.Bool("cut", false, "")
	operands, err := cli.Parse(flags, args, "DIR")
	if err != nil {
		return err
	}

	dir, err := useDataDir(operands[0])
	if err != nil {
		return err
	}

	report, err := offline.Repair(dir, *cut, cli.NewProgress(stderr).Report)
	if err != nil {
		return dataDirError("repair", operands[0], err)
	}

	if !cluster.IsMember(dir) {
		return writeRepair(stdout, report)
	}

	// The repair does not cover a cluster node's Raft log, so check whether the node can rejoin. The verdict is printed
	// even if that check fails.
	verdict, checkErr := nodeVerdict(dir, report, stderr)
	writeErr := writeVerdict(stdout, report, verdict)
	return errors.Join(checkErr, writeErr)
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

// writeVerdict prints which corrupt files a repair has kept and what is missing, followed by the verdict.
func writeVerdict(w io.Writer, report offline.RepairReport, verdict string) error {
	for _, name := range report.Kept {
		fmt.Fprintf(w, "kept: %s\n", name)
	}
	for _, what := range report.Missing {
		fmt.Fprintf(w, "missing: %s\n", what)
	}

	nothingRepaired := len(report.Kept) == 0 && len(report.Missing) == 0
	if nothingRepaired { // omit the count of intact records: 0 would read like a total loss
		if verdict == readyVerdict {
			fmt.Fprintln(w, "no corruption was found")
		}
		_, err := fmt.Fprintln(w, verdict)
		return err
	}

	_, err := fmt.Fprintf(w, "%d intact records and rows; %s\n"+
		"undamaged files are not counted; qserver check lists the messages\n", report.Intact, verdict)
	return err
}

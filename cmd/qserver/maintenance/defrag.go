package maintenance

import (
	"context"
	"fmt"
	"io"

	"qserver/cmd/qserver/cli"
	"qserver/internal/value"
	"qserver/storage/offline"
)

func defragCommand() cli.Command {
	return cli.Command{
		Name:  "defrag",
		Usage: "DIR",
		Short: "reclaim disk space",
		Help: `Compacts the tree file in the data directory DIR, deletes the update log that no known slave needs,
and prints the size of both before and after. It needs enough free disk space for the new tree file.
An interruption loses nothing. A master or slave with messages keeps its log for qserver rejoin.

Exits with status 65 if DIR needs qserver repair, and with 75 if a server is using it.
A running server reclaims disk space automatically when it is idle.
`,
		Run: defrag,
	}
}

// defrag implements qserver defrag, which reclaims the unused space in a stopped server's data directory, and prints
// its size before and after. offline.Defrag locks the data directory itself.
func defrag(_ context.Context, args, _ []string, stdout, stderr io.Writer) error {
	operands, err := cli.Parse(cli.NewFlags("defrag"), args, "DIR")
	if err != nil {
		return err
	}

	dir, err := useDataDir(operands[0])
	if err != nil {
		return err
	}

	before, after, err := offline.Defrag(dir, cli.NewProgress(stderr).Report)
	if err != nil {
		err = dataDirError("defrag", operands[0], err)
		if cli.ExitCode(err) == cli.ExitIO {
			return fmt.Errorf("%w; the compaction is unfinished, but has lost no message and can be run again", err)
		}
		return err
	}

	_, err = fmt.Fprintf(stdout, "before: %d bytes (%s)\nafter:  %d bytes (%s)\n",
		before, value.RoundSize(before), after, value.RoundSize(after))
	if err != nil {
		return fmt.Errorf("defrag %s: the compaction is complete, but its result was not printed: %w", operands[0], err)
	}
	return nil
}

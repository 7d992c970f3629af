package maintenance

import (
	"errors"
	"fmt"
	"io"

	"qserver/cmd/qserver/cli"
	"qserver/replication/cluster"
)

// RecoverOptions are the flags of qserver cluster recover.
type RecoverOptions struct {
	Look      bool // only print the position
	FromStore bool // continue without a corrupt Raft log
}

// RecoverNode implements qserver cluster recover, which converts a stopped node's data directory for standalone use. It
// uses the node's Raft log. If that is corrupt, it continues from the store alone, but only with options.FromStore.
// With options.Look, it only reports what the node has.
func RecoverNode(dir string, options RecoverOptions, stdout, stderr io.Writer) error {
	dir, err := useDataDir(dir)
	if err != nil {
		return err
	}

	err = recoverWithLog(dir, options.Look, stdout, stderr)
	if err == nil {
		return nil
	}
	if !errors.Is(err, cluster.ErrLogCorrupt) {
		return err
	}

	if !options.FromStore {
		return fmt.Errorf("%w; prefer a node with an intact log, "+
			"or add -from-store to continue without it, which may lose acknowledged messages", err)
	}

	fmt.Fprintf(stderr, "qserver: %v\n", err)
	return recoverFromStore(dir, options.Look, stdout, stderr)
}

// recoverFromStore converts a cluster node's data directory for standalone use without its corrupt Raft log, and prints
// the result. With look, it only prints what the store has.
func recoverFromStore(dir string, look bool, stdout, stderr io.Writer) error {
	recovered, err := cluster.RecoverStore(dir, look, cli.NewProgress(stderr).Report)
	if err != nil {
		return dataDirError("cluster recover", dir, err)
	}

	_, err = fmt.Fprintf(stdout, "%s: its store has %d %s, up to LSN %d. "+
		"Records that were only in the Raft log are missing, even acknowledged ones.\n",
		dir, recovered.Messages, cli.Plural(int(recovered.Messages), "message"), recovered.LSN)
	if look {
		return err
	}
	if err != nil {
		return unprintedRecovery(dir, err)
	}

	_, err = fmt.Fprintf(stdout, "It no longer belongs to a cluster. The corrupt log is kept in %s.\n%s",
		recovered.Kept, describeAborts(recovered.Batches)+restartAdvice)
	return unprintedRecovery(dir, err)
}

// unprintedRecovery explains that err, which may be nil, only concerns the output of a recovery that has succeeded.
func unprintedRecovery(dir string, err error) error {
	if err != nil {
		return fmt.Errorf("%s no longer belongs to a cluster, but the result was not printed: %w", dir, err)
	}
	return nil
}

// describeAborts returns a line about the unfinished batches of recovered or restored data, or "" if it has none.
func describeAborts(batches int) string {
	if batches == 0 {
		return ""
	}
	return fmt.Sprintf("Unfinished batches are aborted, because they may lack members: %d.\n", batches)
}

const restartAdvice = "Start it without -cluster, or start it with -cluster and the other servers with empty data directories.\n" +
	"Move their old data away and keep it: it may have messages that are missing here.\n"

// recoverWithLog converts a cluster node's data directory for standalone use, including the entries of its Raft log,
// and prints the result. If the log is corrupt, the error wraps cluster.ErrLogCorrupt. With look, it only prints where
// the log ends.
func recoverWithLog(dir string, look bool, stdout, stderr io.Writer) error {
	if look {
		return printLastEntry(dir, stdout)
	}

	recovered, err := cluster.Recover(dir, cli.NewProgress(stderr).Report)
	if err != nil {
		return dataDirError("cluster recover", dir, err)
	}

	const summary = "%s no longer belongs to a cluster. It has %d %s, up to entry %d of term %d.\n" +
		"If another server of the cluster, even a lost one, had a later entry (qserver cluster recover -look DIR), " +
		"messages may be missing here.\n"
	_, err = fmt.Fprintf(stdout, summary+describeAborts(recovered.Batches)+restartAdvice, dir,
		recovered.Messages, cli.Plural(int(recovered.Messages), "message"),
		recovered.Last.Index, recovered.Last.Term)
	return unprintedRecovery(dir, err)
}

// printLastEntry prints where a node's Raft log ends, and how to compare that with other nodes.
func printLastEntry(dir string, stdout io.Writer) error {
	last, err := cluster.LastEntry(dir)
	if err != nil {
		return dataDirError("cluster recover", dir, err)
	}

	_, err = fmt.Fprintf(stdout, "%s: its log ends with entry %d of term %d\n"+
		"The server with the highest term, and among these the highest entry, is the most up to date.\n"+
		"If a majority is lost, acknowledged messages may be missing even there, so keep the data of the other servers.\n",
		dir, last.Index, last.Term)
	return err
}

package maintenance

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"qserver/cmd/qserver/cli"
	"qserver/storage"
	"qserver/storage/datadir"
	"qserver/storage/offline"
)

func restoreCommand() cli.Command {
	return cli.Command{
		Name:  "restore",
		Usage: "FILE|- DIR",
		Short: "restore a backup",
		Help: `Restores a file from qserver backup, or a snapshot from /rpc/synchronize, into DIR, which must be
empty or missing. For -, it reads standard input. Every row is verified before a server can use
DIR. A truncated, corrupt or newer backup changes nothing and exits with status 65. If DIR
has data, the command counts the jobs that moving it away would set aside, and exits with 73.

Reserved messages become ready, and their old receipts are invalid. Start DIR as a single server,
or as the first node of a new cluster whose other nodes are empty. Old slaves need a new snapshot.

Run as root, the command creates the files as the owner of DIR, or of its parent if DIR is missing.
`,
		Run: restore,
	}
}

// restore implements qserver restore, which creates a data directory from a backup and prints how many messages it has.
// It refuses a directory that already has data.
func restore(ctx context.Context, args, environ []string, stdout, stderr io.Writer) error {
	operands, err := cli.Parse(cli.NewFlags("restore"), args, "FILE", "DIR")
	if err != nil {
		return err
	}

	backupName := operands[0]
	dir := operands[1]
	if dir == "" || dir == "-" {
		return cli.UsageError("restore: %q is not a directory name (qserver restore -help)", dir)
	}

	ctx, stop := cli.Interruptible(ctx)
	defer stop()

	notRestored := func(err error) error {
		return fmt.Errorf("restore %s into %s: %w; nothing was restored", backupName, dir, err)
	}

	source, err := openBackup(ctx, backupName) // before root's privileges are dropped
	if err != nil {
		return notRestored(err)
	}
	defer source.close()

	path, err := actAsOwnerOfNew(dir) // if run as root, switch to the owner of dir or its nearest existing parent
	if err != nil {
		return notRestored(err)
	}

	report, err := restoreInto(ctx, source, path, cli.NewProgress(stderr).Report)
	if errors.Is(err, errRestoreRemains) {
		return fmt.Errorf("restore %s into %s: %w", backupName, dir, err)
	}
	if errors.Is(err, datadir.ErrNotEmpty) {
		stop() // counting can take long, and a signal may now end the process
		advice := adviseOnExistingData(path, cli.NewTerminalProgress(stderr).Report)
		return fmt.Errorf("%w%s", notRestored(cli.WithCode(cli.ExitCreate, err)), advice)
	}
	if err != nil {
		return notRestored(err)
	}

	if err := printRestored(stdout, source, dir, report); err != nil {
		return fmt.Errorf("%s is restored, but the summary was not printed: %w", dir, err)
	}
	fmt.Fprint(stderr, source.importHint(dir, report.SnapshotReport, environ))
	return nil
}

// errRestoreRemains is wrapped by the error of a restore that has failed, and could not remove its files either.
var errRestoreRemains = errors.New("the directory may still have files of this restore: empty it, and restore again")

// printRestored prints how many messages, dead letters and queues were restored from source to dir.
func printRestored(stdout io.Writer, source *backupSource, dir string, report restoreReport) error {
	_, err := fmt.Fprintf(stdout, "restored %s to %s\n%s%s", describeContent(report.Queues), dir,
		source.describe(report.SnapshotReport), describeAborts(report.abortedBatches))
	return err
}

// describeContent returns a text such as "5 messages and 1 dead letter in 2 queues".
func describeContent(queues []storage.QueueStats) string {
	var messages, dead int64
	for _, q := range queues {
		messages += q.Items
		dead += q.Dead
	}

	return fmt.Sprintf("%d %s and %d dead %s in %d %s",
		messages, cli.Plural(int(messages), "message"),
		dead, cli.Plural(int(dead), "letter"),
		len(queues), cli.Plural(len(queues), "queue"))
}

// adviseOnExistingData returns a line, preceded by a line end, that counts the jobs that the operator would set aside
// by making room in dir. It returns "" if dir is not a data directory.
func adviseOnExistingData(dir string, progress offline.Progress) string {
	if _, err := os.Lstat(datadir.TreePath(dir)); err != nil {
		return ""
	}

	report, err := offline.Check(dir, progress)
	switch {
	case errors.Is(err, storage.ErrInUse):
		return "\nA server is using the directory. Stop it, and repeat this command to count the jobs that it holds."
	case err != nil || len(report.Problems) > 0:
		return "\nThe directory may hold jobs that the backup lacks, but they cannot be counted: see qserver check."
	}

	content := describeContent(report.Queues)
	if _, err := os.Lstat(filepath.Join(dir, datadir.ClusterName)); err == nil {
		// A node's store can lag behind its Raft log, and behind the other nodes.
		content += ", and any newer jobs that this node has not applied"
	}
	return "\nMoving the directory away would set aside " + content + ".\n" +
		"Keep it, because the backup may lack them (docs/backup.md#what-happens-to-your-jobs)."
}

// restoreReport describes a restored data directory.
type restoreReport struct {
	offline.SnapshotReport
	abortedBatches int
}

// restoreInto unpacks and verifies source in dir, and only then commits it as a data directory. It locks dir itself,
// from BeginRestore until it returns.
func restoreInto(
	ctx context.Context, source *backupSource, dir string, progress offline.Progress,
) (report restoreReport, err error) {
	target, err := datadir.BeginRestore(dir)
	if err != nil {
		return report, err
	}
	defer func() {
		// Once the restore is committed and synced, a failure to close its files changes nothing.
		closeErr := target.Close()
		if err != nil && closeErr != nil {
			err = fmt.Errorf("%w; %w; %w", err, closeErr, errRestoreRemains)
		}
	}()

	finishSync := syncInBackground(target.File)
	report.SnapshotReport, err = source.unpack(ctx, target.File, progress)
	syncErr := finishSync()
	if err := errors.Join(err, syncErr); err != nil {
		return report, err
	}

	// Turn the verified snapshot into the tree file of a new data directory.
	if err := offline.PrepareSnapshot(target.File.Name(), report.SnapshotReport, progress); err != nil {
		return report, err
	}
	if report.abortedBatches, err = offline.AbortBatches(target.File.Name()); err != nil {
		return report, err
	}

	// This is the last point at which an interrupt cancels the restore.
	if err := context.Cause(ctx); err != nil {
		return report, err
	}
	return report, target.Commit()
}

// syncInBackground fsyncs file periodically, to keep the disk writing while file is unpacked and verified. Call stop
// exactly once. It returns the first error, which a later fsync would not report.
func syncInBackground(file *os.File) (stop func() error) {
	done := make(chan struct{})
	result := make(chan error, 1)
	go func() { result <- syncUntil(done, file) }()

	return func() error {
		close(done)
		return <-result
	}
}

// syncUntil fsyncs file periodically, until done is closed or an fsync fails.
func syncUntil(done <-chan struct{}, file *os.File) error {
	const syncInterval = 200 * time.Millisecond

	for {
		select {
		case <-done:
			return nil
		case <-time.After(syncInterval):
		}

		if err := file.Sync(); err != nil {
			return err
		}
	}
}

// actAsOwnerOfNew switches a process that runs as root to the owner of dir or, if dir does not exist, of its nearest
// existing parent. It returns the path to use for dir from then on, because the working directory may have changed.
func actAsOwnerOfNew(dir string) (string, error) {
	// Walk up until a directory exists or has no parent. If only /srv exists, /srv/a/b is split into /srv and a/b.
	existing := filepath.Clean(dir)
	relativePath := "."
	for existing != filepath.Dir(existing) {
		_, err := os.Stat(existing)
		if err == nil {
			break
		}
		if !isBadPath(err) {
			return "", err // it may exist, and have another owner than its parent
		}

		relativePath = filepath.Join(filepath.Base(existing), relativePath)
		existing = filepath.Dir(existing)
	}

	changedDir, err := actAsOwnerOf(existing+"/.", existing) // "/." follows a symbolic link
	if err != nil {
		return "", err
	}
	if changedDir {
		return relativePath, nil
	}
	return dir, nil
}

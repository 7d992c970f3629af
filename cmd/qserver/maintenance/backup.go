package maintenance

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/terminal"
	"qserver/storage/backupfile"
	"qserver/storage/offline"
	"qserver/storage/tree"
)

// backupSource is an open backup, or a snapshot from /rpc/synchronize.
type backupSource struct {
	file     *backupfile.Reader // nil for a snapshot
	snapshot io.Reader
	close    func()
}

// openBackup opens the named backup, or standard input for "-". It accepts a file from qserver backup, whose header it
// reads, or a bare snapshot from /rpc/synchronize. Canceling ctx ends any read. The caller must close the result.
func openBackup(ctx context.Context, name string) (*backupSource, error) {
	in, err := openBackupInput(name)
	if err != nil {
		return nil, err
	}

	reader, stopReading := interruptibleReader(ctx, in)
	source := &backupSource{close: func() {
		stopReading()
		closeUnlessStdin(in)
	}}

	// The first bytes tell a bare snapshot from a backup file.
	buffered := bufio.NewReaderSize(reader, 64<<10)
	head, _ := buffered.Peek(tree.HeadLen)
	if tree.IsFile(head) {
		source.snapshot = buffered
		return source, nil
	}

	source.file, err = backupfile.NewReader(buffered)
	if err != nil {
		source.close()
		return nil, err
	}
	return source, nil
}

// openBackupInput opens the named file, or standard input for "-". It refuses a directory or terminal.
func openBackupInput(name string) (*os.File, error) {
	in := os.Stdin
	if name != "-" {
		file, err := os.Open(name)
		if err != nil {
			return nil, lookupError(err)
		}
		in = file
	}

	info, err := in.Stat()
	isDir := err == nil && info.IsDir()
	isTerminal := terminal.File(in) != nil
	if isDir || isTerminal {
		closeUnlessStdin(in)
		return nil, cli.UsageError("expected a backup, not a directory or terminal")
	}
	return in, nil
}

// closeUnlessStdin closes a file that openBackupInput has returned, but leaves standard input open.
func closeUnlessStdin(in *os.File) {
	if in != os.Stdin {
		in.Close()
	}
}

// interruptibleReader returns a reader of in whose reads fail as soon as ctx ends. It passes the data through a pipe,
// because a read of standard input cannot be interrupted. The caller must call stop.
func interruptibleReader(ctx context.Context, in *os.File) (_ io.Reader, stop func()) {
	pipeReader, pipeWriter := io.Pipe()
	stopWatching := context.AfterFunc(ctx, func() { pipeWriter.CloseWithError(context.Cause(ctx)) })

	go func() {
		// The wrapper hides the file's WriteTo method, with which CopyBuffer would ignore the large buffer.
		readerOnly := struct{ io.Reader }{in}
		buf := make([]byte, 1<<20)
		_, err := io.CopyBuffer(pipeWriter, readerOnly, buf)
		pipeWriter.CloseWithError(err)
	}()

	return pipeReader, func() {
		stopWatching()
		pipeReader.Close()
	}
}

// unpack writes the backup's tree to the empty file dest, and verifies every row.
func (s *backupSource) unpack(
	ctx context.Context, dest *os.File, progress offline.Progress,
) (report offline.SnapshotReport, err error) {
	isBareSnapshot := s.file == nil
	if isBareSnapshot {
		err = copySnapshot(dest, s.snapshot, progress)
	} else {
		err = s.file.Unpack(dest, progress)
	}
	if err != nil {
		return report, err
	}

	report, err = offline.CheckSnapshot(ctx, dest.Name(), progress)
	if err != nil {
		return report, err
	}

	if isBareSnapshot && report.NeedsLog {
		return report, fmt.Errorf("%w: it is the tree of a data directory, which is incomplete without its update log; "+
			"copy the whole directory", backupfile.ErrNoBackup)
	}
	return report, nil
}

// copySnapshot copies a snapshot to its end. It works in chunks, so that it can report its progress between them.
func copySnapshot(to io.Writer, from io.Reader, progress offline.Progress) error {
	const chunkMiB = 16

	for copiedMiB := int64(0); ; copiedMiB += chunkMiB {
		progress("MiB copied", copiedMiB, 0) // the total is unknown

		_, err := io.CopyN(to, from, chunkMiB<<20)
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return err
		}
	}
}

// DescribeBackup returns lines that say when a backup was taken and what it may lack. file must have been read to
// its end, or be nil for a snapshot.
func DescribeBackup(file *backupfile.Reader) string {
	if file == nil {
		return "a snapshot from /rpc/synchronize\n"
	}

	header := file.Header
	text := fmt.Sprintf("taken %s at LSN %d by qserver %s\n",
		header.Created.Format(time.RFC3339), header.LSN, cli.Printable(header.Version))

	if slave := header.Slave; slave != nil {
		master := cli.Printable(slave.Master)
		if slave.Connected {
			lag := time.Duration(slave.BehindMS) * time.Millisecond
			text += fmt.Sprintf("from a slave that was %d %s (%v) behind its master %s\n",
				slave.RecordsBehind, cli.Plural(int(slave.RecordsBehind), "record"), lag, master)
		} else {
			text += fmt.Sprintf("warning: from a slave that was not connected to its master %s; "+
				"it lacks everything that the master wrote after LSN %d\n", master, header.LSN)
		}
	}

	if file.Tree.Salvaged {
		text += "warning: the server's data is corrupt, and the backup omits the affected messages; " +
			"stop the server and run qserver check\n"
	}
	return text
}

// describe returns lines that say where the backup comes from, with a warning if its verification report shows that
// jobs may be missing.
func (s *backupSource) describe(report offline.SnapshotReport) string {
	text := DescribeBackup(s.file)

	switch {
	case s.file != nil && s.file.Tree.Salvaged: // DescribeBackup has warned
	case report.Lossy:
		text += "warning: its server had lost some rows to corruption before the backup\n"
	case report.Recount:
		text += "warning: its counters disagree with its messages; " +
			"it may lack jobs that finished while it was taken, and the jobs that they enqueued\n"
	}
	return text
}

// checkBackup implements qserver check for a backup, which it unpacks into a temporary file.
func checkBackup(ctx context.Context, name string, asJSON bool, stdout, stderr io.Writer) (err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("check %s: %w", name, err)
		}
	}()

	ctx, stop := cli.Interruptible(ctx)
	defer stop()

	source, err := openBackup(ctx, name)
	if errors.Is(err, backupfile.ErrNoBackup) {
		return cli.WithCode(cli.ExitNoInput, err)
	}
	if err != nil {
		return err
	}
	defer source.close()

	report, err := source.verify(ctx, stderr)
	if err != nil {
		return err
	}

	if source.lacksCorruptRows(report) {
		const unknown = -1
		report.Problems = []offline.Problem{{File: name, Offset: unknown, Messages: unknown, What: errLacksRows.Error()}}
		return errors.Join(errLacksRows, source.writeReport(stdout, report, asJSON))
	}
	return source.writeReport(stdout, report, asJSON)
}

var errLacksRows = cli.WithCode(cli.ExitData,
	errors.New("it lacks messages that were corrupt on its server; qserver restore accepts it, with all the others"))

// lacksCorruptRows reports whether the verified backup omits rows of its server.
func (s *backupSource) lacksCorruptRows(report offline.SnapshotReport) bool {
	return report.Lossy || (s.file != nil && s.file.Tree.Salvaged)
}

// verify unpacks the backup into a temporary file, which it then removes. It shows its progress on stderr.
func (s *backupSource) verify(ctx context.Context, stderr io.Writer) (report offline.SnapshotReport, err error) {
	temp, err := os.CreateTemp("", "qserver-check-")
	if err != nil {
		return report, cli.WithCode(cli.ExitCreate, fmt.Errorf("%w; set TMPDIR to a writable directory", err))
	}

	report, unpackErr := s.unpack(ctx, temp, cli.NewTerminalProgress(stderr).Report)
	closeErr := temp.Close()
	removeErr := os.Remove(temp.Name())
	return report, errors.Join(unpackErr, closeErr, removeErr)
}

// writeReport prints where the backup comes from and what it contains.
func (s *backupSource) writeReport(stdout io.Writer, report offline.SnapshotReport, asJSON bool) error {
	if asJSON {
		out := newCheckJSON(report.CheckReport)
		if s.file != nil {
			out.Backup = &s.file.Header
		}
		return json.NewEncoder(stdout).Encode(out)
	}

	fmt.Fprintln(stdout, s.describe(report))
	if len(report.Problems) == 0 {
		return writeCheck(stdout, report.CheckReport)
	}

	out := bufio.NewWriter(stdout) // no repair applies to a backup, so leave out that advice
	writeCheckTable(out, report.CheckReport)
	return out.Flush()
}

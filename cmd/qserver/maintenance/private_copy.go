package maintenance

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"syscall"
	"time"

	"qserver/cmd/qserver/cli"
	"qserver/replication/cluster"
	"qserver/storage"
	"qserver/storage/checkpoint"
	"qserver/storage/datadir"
	"qserver/storage/offline"
)

// PrivateCopy is a tree with all messages of a backup, or of a stopped server's data directory.
type PrivateCopy struct {
	File        *checkpoint.File // a deleted temporary file, so closing it or exiting frees its space
	Description string           // lines that say where the messages come from
	SavedAt     time.Time        // when the backup was taken, or the directory copied
}

// NewPrivateCopy copies a backup, or a stopped server's data directory. It leaves the source unchanged.
func NewPrivateCopy(ctx context.Context, source string, progress offline.Progress) (private PrivateCopy, err error) {
	dir, err := os.MkdirTemp("", "qserver-import-")
	if err != nil {
		return private, cli.WithCode(cli.ExitCreate, fmt.Errorf("%w; set TMPDIR to a writable directory", err))
	}
	defer os.RemoveAll(dir)

	if info, statErr := os.Stat(trimKyotoParameters(source)); statErr == nil && info.IsDir() {
		private.SavedAt = time.Now()
		private.Description, err = copyDataDir(ctx, trimKyotoParameters(source), dir, progress)
	} else {
		private.Description, private.SavedAt, err = copyBackup(ctx, source, dir, progress)
	}
	if err == nil {
		private.File, err = openRecovered(dir, progress)
	}

	if errors.Is(err, syscall.ENOSPC) || errors.Is(err, storage.ErrDiskFull) {
		err = fmt.Errorf("%w; set TMPDIR to a directory with space for a copy of the data", err)
	}
	return private, err
}

// copyBackup restores the named backup into dir, and returns its description and its time.
func copyBackup(ctx context.Context, name, dir string, progress offline.Progress) (string, time.Time, error) {
	source, err := openBackup(ctx, name)
	if err != nil {
		return "", time.Time{}, err
	}
	defer source.close()

	report, err := restoreInto(ctx, source, dir, progress)
	return source.describe(report.SnapshotReport), source.savedAt(report.SnapshotReport), err
}

// copyDataDir copies a data directory into dir, and describes it. The copy of a cluster's node also gets the records
// that only its Raft log has.
func copyDataDir(ctx context.Context, source, dir string, progress offline.Progress) (string, error) {
	err := datadir.CopyData(ctx, source, dir, func(bytes int64) { progress("MiB copied", bytes>>20, 0) })
	if errors.Is(err, fs.ErrPermission) {
		err = fmt.Errorf("%w; use sudo", err)
	}
	if err != nil {
		return "", lookupError(err)
	}

	if !cluster.IsMember(dir) {
		return "the data directory of a server\n", nil
	}

	recovered, err := cluster.Recover(dir, progress)
	if errors.Is(err, cluster.ErrLogCorrupt) {
		err = fmt.Errorf("%w; use another node's data, or run qserver cluster recover -from-store on a copy", err)
	}
	return fmt.Sprintf("the data directory of a cluster's node, up to entry %d of term %d\n",
		recovered.Last.Index, recovered.Last.Term), err
}

// openRecovered writes the update log of the data directory dir into its tree, and opens that.
func openRecovered(dir string, progress offline.Progress) (*checkpoint.File, error) {
	// As a slave, the store writes no records of its own.
	store, err := storage.OpenPassive(dir, storage.Options{Master: "import", Progress: progress})
	if errors.Is(err, storage.ErrCorrupt) {
		return nil, fmt.Errorf("%w; run qserver repair on a copy of the directory, and import that", err)
	}
	if err != nil {
		return nil, err
	}
	if err := store.Close(); err != nil {
		return nil, err
	}

	return checkpoint.Open(datadir.TreePath(dir), slog.New(slog.DiscardHandler))
}

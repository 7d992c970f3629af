package client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/terminal"
	"qserver/storage"
	"qserver/storage/ulog"
)

// partialPrefix begins the names of temporary files beside a backup.
const partialPrefix = ".qserver-partial-"

// errSalvaged means that the output is usable, but must not replace a complete backup.
var errSalvaged = cli.WithCode(cli.ExitData, errors.New("the backup omits corrupt messages: stop the server and run qserver check"))

// writeOutput opens the named destination for binary data and calls write with it. The destination is standard output
// for "-", a device or pipe, or a regular file, which is replaced only on success. A terminal is refused.
func writeOutput(
	ctx context.Context, name string, stdout io.Writer, write func(context.Context, io.Writer) error,
) (err error) {
	if name == "-" {
		return writeUnlessTerminal(ctx, stdout, write)
	}

	info, _ := os.Stat(name)
	exists := info != nil
	lacksBaseName := name == "" || os.IsPathSeparator(name[len(name)-1])
	isDir := exists && info.IsDir()
	if lacksBaseName || isDir {
		return cli.UsageError("%q is not a file name", name)
	}
	if !exists || info.Mode().IsRegular() {
		return replaceWithPrivateFile(ctx, name, write)
	}

	device, err := os.OpenFile(name, os.O_WRONLY, 0)
	if err != nil {
		return cli.WithCode(cli.ExitCreate, err)
	}
	defer func() { err = errors.Join(err, device.Close()) }()

	return writeUnlessTerminal(ctx, device, write)
}

// writeUnlessTerminal calls write with w, unless w is a terminal, which binary data would garble.
func writeUnlessTerminal(ctx context.Context, w io.Writer, write func(context.Context, io.Writer) error) error {
	if terminal.File(w) != nil {
		return cli.UsageError("refusing to write binary data to a terminal: name a file or redirect the output")
	}
	return write(ctx, w)
}

// replaceWithPrivateFile atomically replaces the file at path, or the target of a link there, with a file of mode 0600
// that write fills. If writing fails or is interrupted, the old file is unchanged and the new one is removed. If write
// returns errSalvaged, the new file is kept as PATH.salvaged instead, and the error names it.
func replaceWithPrivateFile(ctx context.Context, path string, write func(context.Context, io.Writer) error) error {
	ctx, stop := cli.Interruptible(ctx)
	defer stop()

	path, err := resolveDestination(path)
	if err != nil {
		return cli.WithCode(cli.ExitCreate, err)
	}

	dir := filepath.Dir(path)
	temp, err := os.CreateTemp(dir, partialPrefix)
	if err != nil {
		return cli.WithCode(cli.ExitCreate, directoryError(dir, err))
	}

	err = write(ctx, &syncingFile{file: temp})
	if errors.Is(err, errSalvaged) {
		return keepSalvaged(temp, path+salvagedSuffix, err)
	}
	if err != nil {
		return discardTempFile(temp, err)
	}

	if err := commitTempFile(temp, path); err != nil {
		return fmt.Errorf("%w; %s is unchanged", err, path)
	}
	return syncRename(path)
}

// keepSalvaged saves temp, a backup that omits corrupt messages, under name. It returns writeErr with a note that says
// where the backup is.
func keepSalvaged(temp *os.File, name string, writeErr error) error {
	path, err := resolveDestination(name)
	if err != nil {
		return discardTempFile(temp, fmt.Errorf("%w; nothing was saved: %v", writeErr, err))
	}
	if err := commitTempFile(temp, path); err != nil {
		return err
	}

	salvagedErr := fmt.Errorf("%w; all other messages are in %s", writeErr, path)
	return errors.Join(salvagedErr, syncRename(path))
}

// commitTempFile syncs and closes temp and renames it to path, or removes it if any of that fails.
func commitTempFile(temp *os.File, path string) error {
	if err := temp.Sync(); err != nil {
		return discardTempFile(temp, err)
	}
	if err := temp.Close(); err != nil {
		removeErr := os.Remove(temp.Name())
		return errors.Join(err, removeErr)
	}

	if err := os.Rename(temp.Name(), path); err != nil {
		removeErr := os.Remove(temp.Name())
		return errors.Join(err, removeErr)
	}
	return nil
}

// discardTempFile closes and removes temp, and returns cause joined with any errors from that.
func discardTempFile(temp *os.File, cause error) error {
	closeErr := temp.Close()
	removeErr := os.Remove(temp.Name())
	return errors.Join(cause, closeErr, removeErr)
}

// syncRename makes a rename to path durable.
func syncRename(path string) error {
	err := ulog.OS{}.SyncDir(filepath.Dir(path))
	if err == nil || errors.Is(err, os.ErrPermission) { // a write-only directory cannot be synced, which is not an error
		return nil
	}
	return fmt.Errorf("%w; %s is the new backup, but a power failure may undo that", err, path)
}

// syncingFile fsyncs after every storage.SyncEvery bytes. One large fsync at the end would delay a server that shares
// the disk.
type syncingFile struct {
	file     *os.File
	unsynced int
}

// Write writes data to the file, and fsyncs it once storage.SyncEvery bytes have accumulated.
func (s *syncingFile) Write(data []byte) (int, error) {
	written, err := s.file.Write(data)
	s.unsynced += written
	if err != nil {
		return written, err
	}

	if s.unsynced >= storage.SyncEvery {
		err = s.file.Sync()
		s.unsynced = 0
	}
	return written, err
}

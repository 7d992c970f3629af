package datadir

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
)

// CopyData copies the tree, the update log and any Raft log of the data directory from into the empty directory to. It
// writes nothing in from, which may be read-only. It fails with ErrInUse if a process has from open, and keeps one from
// opening it meanwhile. progress receives the bytes copied so far.
func CopyData(ctx context.Context, from, to string, progress func(bytes int64)) error {
	lock, err := os.Open(filepath.Join(from, lockFile))
	if err == nil {
		defer (&Lock{f: lock}).Close()
		err = syscall.Flock(int(lock.Fd()), syscall.LOCK_SH|syscall.LOCK_NB)
	}
	if errors.Is(err, syscall.EWOULDBLOCK) {
		return fmt.Errorf("%w: stop its server, or use a backup of it", ErrInUse)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) { // data that a node has set aside has no lock file
		return err
	}

	if err := RefuseUnfinishedRestore(from); err != nil {
		return err
	}
	if _, err := os.Stat(TreePath(from)); errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("it is not a qserver data directory: %w", err)
	}

	c := copier{progress: progress}
	for _, name := range SetAsideNames() {
		if _, err := os.Lstat(filepath.Join(from, name)); errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err := c.copyEntry(ctx, filepath.Join(from, name), filepath.Join(to, name)); err != nil {
			return err
		}
	}
	return nil
}

// copier counts the bytes of a CopyData.
type copier struct {
	copied   int64
	progress func(bytes int64)
}

// copyEntry copies a file, or a directory with all that is in it. Unlike os.CopyFS, it creates no symbolic link,
// through which a change of the copy would reach the original.
func (c *copier) copyEntry(ctx context.Context, from, to string) error {
	entries, err := os.ReadDir(from)
	if errors.Is(err, syscall.ENOTDIR) {
		return c.copyFile(ctx, from, to)
	}
	if err != nil {
		return err
	}

	if err := os.Mkdir(to, 0o700); err != nil {
		return err
	}
	for _, entry := range entries {
		if err := c.copyEntry(ctx, filepath.Join(from, entry.Name()), filepath.Join(to, entry.Name())); err != nil {
			return err
		}
	}
	return nil
}

func (c *copier) copyFile(ctx context.Context, from, to string) (err error) {
	in, err := os.OpenFile(from, os.O_RDONLY|syscall.O_NOFOLLOW, 0)
	if err != nil {
		return Classify(err)
	}
	defer in.Close()

	out, err := os.OpenFile(to, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, out.Close()) }()

	for ctx.Err() == nil {
		const chunkBytes = 16 << 20
		count, err := io.CopyN(out, in, chunkBytes)
		c.copied += count
		c.progress(c.copied)

		if err == io.EOF {
			return nil
		}
		if err != nil {
			return err
		}
	}
	return context.Cause(ctx)
}

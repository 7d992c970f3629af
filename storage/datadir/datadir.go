// Package datadir manages a data directory as a whole: it locks it, empties it, installs snapshots and replaces
// files atomically. The main types are [Lock] and [Restore]. Start reading at files.go, which lists the directory's
// entries, and then [Acquire] and [Prepare].
package datadir

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"qserver/internal/shell"
	"qserver/storage/tree"
	"qserver/storage/ulog"
)

// Reasons why a data directory cannot be opened.
var (
	// ErrInUse is wrapped by the error for a directory that another process has open.
	ErrInUse = errors.New("data directory in use")
	// ErrCorrupt is wrapped by the error for a corrupt log or tree (exit code 65).
	ErrCorrupt = errors.New("data damaged")
	// ErrNewerFormat is wrapped by the error for a directory that a newer qserver wrote.
	ErrNewerFormat = errors.New("written by a newer qserver")
)

// Classify wraps an error of the log or the tree in ErrInUse, ErrCorrupt or ErrNewerFormat, if it is of that kind.
func Classify(err error) error {
	var corruptLog *ulog.CorruptError
	var corruptTree *tree.CorruptError

	switch {
	case err == nil:
		return nil
	case errors.As(err, &corruptLog) || errors.As(err, &corruptTree):
		return fmt.Errorf("%w: %w", ErrCorrupt, err)
	case errors.Is(err, tree.ErrInUse):
		return fmt.Errorf("%w: %w", ErrInUse, err)
	case errors.Is(err, tree.ErrNewerFormat) || errors.Is(err, ulog.ErrNewerFormat):
		return fmt.Errorf("%w: %w", ErrNewerFormat, err)
	case errors.Is(err, syscall.ELOOP):
		return fmt.Errorf("%w: a data directory must not contain symbolic links: "+
			"replace the link with the file itself", err)
	}
	return err
}

// Lock reserves a data directory for one process. It is an advisory lock on the file "lock", which contains the
// process ID unless the disk was full. The operating system releases it when the process exits or crashes.
type Lock struct{ f *os.File }

// LockPath returns the path of dir's lock file, which is modified whenever the lock is acquired.
func LockPath(dir string) string { return filepath.Join(dir, lockFile) }

// Acquire locks dir without waiting. If the directory is in use, the error wraps ErrInUse and names the process.
func Acquire(dir string) (*Lock, error) {
	path := LockPath(dir)
	file, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|syscall.O_NOFOLLOW, 0o600)
	if err != nil {
		return nil, Classify(err)
	}

	err = syscall.Flock(int(file.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
	if errors.Is(err, syscall.EWOULDBLOCK) {
		const maxPIDBytes = 64
		content, _ := io.ReadAll(io.LimitReader(file, maxPIDBytes))
		file.Close()

		holder := "another process"
		if pid := strings.TrimSpace(string(content)); pid != "" {
			holder = "process " + pid
		}
		return nil, fmt.Errorf("%w: %s is open in %s; stop that process first", ErrInUse, dir, holder)
	}
	if err != nil {
		file.Close()
		return nil, fmt.Errorf("lock %s: %w", path, err)
	}

	// The process ID serves only the error above, so a full disk must not stop the server that would drain it.
	lock := &Lock{f: file}
	if err := lock.recordPID(); err != nil && !IsFull(err) {
		return nil, errors.Join(err, lock.Close())
	}
	return lock, nil
}

// recordPID replaces the content of the lock file with this process's ID.
func (l *Lock) recordPID() error {
	if err := l.f.Truncate(0); err != nil {
		return err
	}

	_, err := l.f.WriteAt(fmt.Appendf(nil, "%d\n", os.Getpid()), 0)
	return err
}

// IsFull reports whether err means that the disk or the user's quota is full.
func IsFull(err error) bool { return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) }

// AcquireExisting locks an existing data directory without waiting. Unlike Acquire, it fails if dir has no tree or has
// an unfinished restore.
func AcquireExisting(dir string) (*Lock, error) {
	if _, err := os.Stat(dir); err != nil {
		return nil, err
	}

	if err := RefuseUnfinishedRestore(dir); err != nil {
		return nil, err
	}

	_, err := os.Stat(TreePath(dir))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%s is not a qserver data directory: %w", dir, err)
	}
	if err != nil {
		return nil, err
	}

	return Acquire(dir)
}

// Close releases the lock. It unlocks explicitly, because a child process that is just starting may briefly keep
// the file open.
func (l *Lock) Close() error {
	unlockErr := syscall.Flock(int(l.f.Fd()), syscall.LOCK_UN)
	closeErr := l.f.Close()
	return errors.Join(unlockErr, closeErr)
}

// Space returns the bytes available to this user on dir's file system, and its total size.
func Space(dir string) (free, total int64, err error) {
	var stats unix.Statfs_t
	if err := unix.Statfs(dir, &stats); err != nil {
		return 0, 0, err
	}

	free = int64(stats.Bavail) * blockSize(&stats)
	total = int64(stats.Blocks) * blockSize(&stats)
	return free, total, nil
}

// ExplainPermission adds advice about file ownership to a permission error, and returns other errors unchanged.
// Such errors occur after root has run a server on the directory.
func ExplainPermission(dir string, err error) error {
	if !errors.Is(err, fs.ErrPermission) {
		return err
	}

	return fmt.Errorf("%w; the directory and its contents must belong to the server's user: chown -R USER %s",
		err, shell.Quote(dir))
}

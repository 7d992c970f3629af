// Package folder works on a data folder as a whole: it locks it, empties it, and installs a copy of the master's tree. It also names the
// files in it, and replaces files so that a crash can't damage them.
package folder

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

// Reasons for which a folder is not opened.
var (
	// ErrInUse is wrapped by the error for a folder that another process has open.
	ErrInUse = errors.New("data directory in use")
	// ErrDamaged is wrapped by the error for a log or tree whose sums do not hold (exit code 65).
	ErrDamaged = errors.New("data damaged")
	// ErrNewerFormat is wrapped by the error for a folder that a newer qserver wrote.
	ErrNewerFormat = errors.New("written by a newer qserver")
)

// Classify wraps an error of the log or the tree in ErrInUse, ErrDamaged or ErrNewerFormat, if it is of that kind.
func Classify(err error) error {
	var inLog *ulog.CorruptError
	var inTree *tree.CorruptError
	switch {
	case err == nil:
		return nil
	case errors.As(err, &inLog) || errors.As(err, &inTree):
		return fmt.Errorf("%w: %w", ErrDamaged, err)
	case errors.Is(err, tree.ErrInUse):
		return fmt.Errorf("%w: %w", ErrInUse, err)
	case errors.Is(err, tree.ErrNewerFormat) || errors.Is(err, ulog.ErrNewerFormat):
		return fmt.Errorf("%w: %w", ErrNewerFormat, err)
	case errors.Is(err, syscall.ELOOP):
		return fmt.Errorf("%w: a data directory must not contain symbolic links: replace the link with the file itself", err)
	}
	return err
}

// Lock reserves a data folder for one process. It is an advisory lock on the file "lock", which has the number of that process. The system
// frees it when the process ends, also after a crash.
type Lock struct{ f *os.File }

// Acquire locks dir; the error of a folder in use wraps ErrInUse and names the process that has it.
func Acquire(dir string) (*Lock, error) {
	name := filepath.Join(dir, lockFile)
	f, err := os.OpenFile(name, os.O_RDWR|os.O_CREATE|syscall.O_NOFOLLOW, 0o600)
	if err != nil {
		return nil, Classify(err)
	}
	err = syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
	if errors.Is(err, syscall.EWOULDBLOCK) {
		holder, _ := io.ReadAll(io.LimitReader(f, 64))
		f.Close()
		return nil, fmt.Errorf("%w: %s is open in process %s; stop that process first", ErrInUse, dir, strings.TrimSpace(string(holder)))
	}
	if err != nil {
		f.Close()
		return nil, fmt.Errorf("lock %s: %w", name, err)
	}
	l := &Lock{f}
	if err := f.Truncate(0); err != nil {
		return nil, errors.Join(err, l.Close())
	}
	if _, err := f.WriteAt(fmt.Appendf(nil, "%d\n", os.Getpid()), 0); err != nil {
		return nil, errors.Join(err, l.Close())
	}
	return l, nil
}

// AcquireExisting locks a data folder that must be there already.
func AcquireExisting(dir string) (*Lock, error) {
	if _, err := os.Stat(dir); err != nil {
		return nil, err
	}
	if err := RefuseUnfinishedRestore(dir); err != nil {
		return nil, err
	}
	if _, err := os.Stat(TreePath(dir)); err != nil {
		return nil, fmt.Errorf("%s is not a qserver data directory: %w", dir, err)
	}
	return Acquire(dir)
}

// Close frees the folder. Closing the file is not enough: a program that this process is starting may still have it open for a moment.
func (l *Lock) Close() error {
	return errors.Join(syscall.Flock(int(l.f.Fd()), syscall.LOCK_UN), l.f.Close())
}

// Space returns the bytes that dir's file system has free for this user, and in all.
func Space(dir string) (free, total int64, err error) {
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		return 0, 0, err
	}
	return int64(st.Bavail) * blockSize(&st), int64(st.Blocks) * blockSize(&st), nil
}

// ExplainPermission adds what to do where files of the data folder belong to another user. They do after root has started a server on it.
func ExplainPermission(dir string, err error) error {
	if !errors.Is(err, fs.ErrPermission) {
		return err
	}
	return fmt.Errorf("%w; the directory and its contents must belong to the server's user: chown -R USER %s", err, shell.Quote(dir))
}

package datadir

import (
	"bufio"
	"errors"
	"io"
	"os"
	"path/filepath"
	"syscall"

	"qserver/internal/fsync"
	"qserver/storage/ulog"
)

// ReplaceFile atomically replaces the file at path with the output of write. Even after a crash, path is the
// complete old file or the complete new one. After an error it is the old one, unless only the final fsync of the
// directory failed. The new file gets the owner and mode of the old one, or mode 0600 if there was none. If two
// calls replace the same path concurrently, the last rename wins.
func ReplaceFile(path string, write func(io.Writer) error) error {
	tempPrefix := "." + filepath.Base(path) + "-"
	temp, err := os.CreateTemp(filepath.Dir(path), tempPrefix) // mode 0600
	if err != nil {
		return err
	}

	const bufferBytes = 64 << 10
	buffered := bufio.NewWriterSize(temp, bufferBytes)
	writeErr := write(buffered)
	if writeErr == nil {
		writeErr = errors.Join(buffered.Flush(), fsync.File(temp))
	}
	if err := errors.Join(writeErr, temp.Close()); err != nil {
		_ = os.Remove(temp.Name())
		return err
	}

	if err := Install(temp.Name(), path); err != nil {
		_ = os.Remove(temp.Name())
		return err
	}
	return nil
}

// WriteFile atomically replaces the contents of the file at path with data. See ReplaceFile for the guarantees.
func WriteFile(path string, data []byte) error {
	return ReplaceFile(path, func(w io.Writer) error {
		_, err := w.Write(data)
		return err
	})
}

// Install durably renames file, which must be complete and fsynced, to path. It gets the owner and mode of the file
// that it replaces.
func Install(file, path string) error {
	old, err := os.Lstat(path)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}

	replacesFile := err == nil && old.Mode().IsRegular()
	if replacesFile {
		if err := keepOwner(file, old); err != nil {
			return err
		}
	}

	if err := os.Rename(file, path); err != nil {
		return err
	}
	return ulog.OS{}.SyncDir(filepath.Dir(path))
}

// keepOwner gives file the user, group and permissions of old.
func keepOwner(file string, old os.FileInfo) error {
	current, err := os.Lstat(file)
	if err != nil {
		return err
	}

	oldOwner := old.Sys().(*syscall.Stat_t)
	currentOwner := current.Sys().(*syscall.Stat_t)
	if oldOwner.Uid != currentOwner.Uid || oldOwner.Gid != currentOwner.Gid {
		if err := os.Lchown(file, int(oldOwner.Uid), int(oldOwner.Gid)); err != nil {
			return err
		}
	}

	if old.Mode() == current.Mode() {
		return nil
	}
	return os.Chmod(file, old.Mode().Perm())
}

package client

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"qserver/storage/backupfile"
	"qserver/storage/datadir"
)

// resolveDestination resolves the symbolic links in a backup's file name. It returns an error if writing there could
// destroy other data: the path belongs to a data directory, or is an existing file that is neither empty nor a backup.
func resolveDestination(name string) (string, error) {
	path, err := resolveLinks(name)
	if err != nil {
		return "", err
	}

	if dir := datadir.Owner(physicalPath(path)); dir != "" {
		return "", fmt.Errorf("%s belongs to the data directory %s: choose a file outside it", name, dir)
	}

	ok, err := replaceable(path)
	if err != nil {
		return "", fmt.Errorf("cannot check whether %s is a backup: %w", name, err)
	}
	if !ok {
		return "", fmt.Errorf("%s exists and is not a backup: choose another name, or delete it first", name)
	}
	return path, nil
}

// resolveLinks resolves the symbolic links in name or, since the file may not exist yet, at least in its directory.
func resolveLinks(name string) (string, error) {
	path, err := filepath.EvalSymlinks(name)
	if err == nil {
		return path, nil
	}
	if errors.Is(err, syscall.EIO) {
		return "", err // name may be a link, which the backup would replace instead of its target
	}

	dir, base := filepath.Split(name)
	resolvedDir, err := filepath.EvalSymlinks(cmp.Or(dir, "."))
	if err != nil {
		return "", directoryError(filepath.Dir(name), err)
	}
	return filepath.Join(resolvedDir, base), nil
}

// physicalPath makes path absolute, resolving the links in the working directory. It returns path if that fails.
func physicalPath(path string) string {
	if filepath.IsAbs(path) {
		return path
	}

	cwd, _ := os.Getwd() // may be empty if a parent is inaccessible
	resolved, err := filepath.EvalSymlinks(cwd)
	if err != nil {
		return path
	}
	return filepath.Join(resolved, path)
}

// replaceable reports whether a new backup may overwrite path. It may if path is missing, an empty file or a backup,
// even an incomplete one.
func replaceable(path string) (bool, error) {
	info, err := os.Stat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return true, nil
	case err != nil:
		return false, err
	case !info.Mode().IsRegular():
		return false, nil
	case info.Size() == 0:
		return true, nil
	}

	file, err := os.Open(path)
	if err != nil {
		return false, err
	}
	defer file.Close()

	head, err := io.ReadAll(io.LimitReader(file, backupfile.MagicLen))
	return backupfile.HasMagic(head), err
}

// directoryError returns an error that says why no file can be created in dir. It drops the path in err, which may be
// that of a temporary file.
func directoryError(dir string, err error) error {
	if pathErr, ok := errors.AsType[*fs.PathError](err); ok {
		err = pathErr.Err
	}
	return fmt.Errorf("cannot create a file in %s: %w", dir, err)
}

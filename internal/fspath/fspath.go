// Package fspath tells a missing file from one that cannot be looked up. Use it wherever the result decides whether
// data is deleted or replaced, because an I/O error must count as neither yes nor no.
package fspath

import (
	"errors"
	"io/fs"
	"os"
	"syscall"
)

// Exists reports whether there is a file or directory at path, following symbolic links. It returns an error if the
// file system cannot tell.
func Exists(path string) (bool, error) {
	_, err := os.Stat(path)
	return found(err)
}

// Taken reports whether anything has this path, even a broken symbolic link. It returns an error if the file system
// cannot tell.
func Taken(path string) (bool, error) {
	_, err := os.Lstat(path)
	return found(err)
}

// MkdirAll is like os.MkdirAll, except that it does not report a failed lookup of a directory as "file exists".
func MkdirAll(path string, mode fs.FileMode) error {
	err := os.MkdirAll(path, mode)
	obstacle, ok := errors.AsType[*fs.PathError](err)
	if !ok || !errors.Is(err, syscall.EEXIST) {
		return err
	}

	// Something has that name, and os.MkdirAll could not see that it is a directory. It has dropped the reason.
	info, lookupErr := os.Stat(obstacle.Path)
	if errors.Is(lookupErr, syscall.EIO) {
		return lookupErr
	}
	if lookupErr == nil && info.IsDir() { // the error has passed
		return os.MkdirAll(path, mode)
	}
	return err
}

// found converts the error of a lookup into its result.
func found(err error) (bool, error) {
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) {
		return false, nil
	}
	return err == nil, err
}

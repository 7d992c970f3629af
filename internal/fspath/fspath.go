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

// found converts the error of a lookup into its result.
func found(err error) (bool, error) {
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) {
		return false, nil
	}
	return err == nil, err
}

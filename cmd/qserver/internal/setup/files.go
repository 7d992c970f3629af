package setup

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"qserver/internal/textfile"
	"qserver/storage/folder"
)

// ownGroup leaves a new file with the group that the system gives it.
const ownGroup = -1

// writeFile atomically creates a file with this mode and group, whatever the umask. A file that it replaces keeps its
// owner and mode.
func writeFile(path string, content []byte, mode fs.FileMode, group int) error {
	temp, err := os.CreateTemp(filepath.Dir(path), "."+filepath.Base(path)+"-")
	if err != nil {
		return err
	}
	defer os.Remove(temp.Name())

	fill := func() error {
		if _, err := temp.Write(content); err != nil {
			return err
		}
		const sameOwner = -1
		if err := temp.Chown(sameOwner, group); err != nil {
			return err
		}
		return temp.Chmod(mode)
	}

	fillErr := fill()
	syncErr := temp.Sync()
	closeErr := temp.Close()
	if err := errors.Join(fillErr, syncErr, closeErr); err != nil {
		return err
	}

	return folder.Install(temp.Name(), path)
}

// readIfExists reads a file that may be missing. A symbolic link without a target is an error.
func readIfExists(path string) (content []byte, exists bool, err error) {
	if _, err := os.Lstat(path); errors.Is(err, fs.ErrNotExist) {
		return nil, false, nil
	}

	content, err = textfile.ReadBytes(path, textfile.MaxListSize)
	return content, true, err
}

package setup

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"qserver/internal/fspath"
	"qserver/internal/textfile"
	"qserver/storage/folder"
	"qserver/storage/ulog"
)

// ownGroup leaves a new file with the group that the system gives it.
const ownGroup = -1

// writeFile atomically creates a file with this mode and group, whatever the umask. A file that it replaces keeps its
// owner and mode.
func writeFile(path string, content []byte, mode fs.FileMode, group int) error {
	temp, err := os.CreateTemp(filepath.Dir(path), tempPrefix(filepath.Base(path)))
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

// tempPrefix returns how the temporary files begin that writeFile creates for name. A random number follows.
func tempPrefix(name string) string { return "." + name + ".new-" }

// makeDirectory durably creates a directory with this mode and owner, unless it exists. A nil owner means the current
// user.
func makeDirectory(path string, mode fs.FileMode, owner *syscall.Credential) error {
	exists, err := fspath.Exists(path)
	if err != nil || exists {
		return err
	}

	// A directory that exists is the operator's, and is left alone. So it gets its name only once it is complete.
	parent := filepath.Dir(path)
	temp := filepath.Join(parent, "."+filepath.Base(path)+".new")
	if err := fspath.MkdirAll(temp, 0o755); err != nil {
		return err
	}
	if err := os.Chmod(temp, mode); err != nil {
		return err
	}
	if owner != nil {
		if err := os.Chown(temp, int(owner.Uid), int(owner.Gid)); err != nil {
			return err
		}
	}

	if err := os.Rename(temp, path); err != nil {
		return err
	}
	return ulog.OS{}.SyncDir(parent)
}

// readIfExists reads a file that may be missing. A symbolic link without a target is an error.
func readIfExists(path string) (content []byte, exists bool, err error) {
	_, err = os.Lstat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, false, nil
	}
	if errors.Is(err, syscall.EIO) {
		return nil, false, err
	}

	content, err = textfile.ReadBytes(path, textfile.MaxListSize)
	return content, true, err
}

package setup

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"qserver/internal/fspath"
	"qserver/internal/textfile"
	"qserver/storage/datadir"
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

	return datadir.Install(temp.Name(), path)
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

// removeIfExists removes a file that may be missing.
func removeIfExists(path string) error {
	if err := os.Remove(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// isLink reports whether path is a symbolic link. A missing file is not one.
func isLink(path string) (bool, error) {
	info, err := os.Lstat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	return info.Mode().Type() == fs.ModeSymlink, nil
}

// changeOwner gives a directory and all that it contains to owner, unless the directory already belongs to that user.
func changeOwner(path string, owner *syscall.Credential) error {
	info, err := os.Stat(path)
	if err != nil || info.Sys().(*syscall.Stat_t).Uid == owner.Uid {
		return err
	}

	// A root keeps symbolic links from leading out of the directory.
	root, err := os.OpenRoot(path)
	if err != nil {
		return err
	}
	defer root.Close()

	var names []string
	err = fs.WalkDir(root.FS(), ".", func(name string, _ fs.DirEntry, err error) error {
		names = append(names, name)
		return err
	})
	if err != nil {
		return err
	}

	// The directory itself comes last, so that the next call completes an interrupted one.
	for _, name := range slices.Backward(names) {
		if err := root.Lchown(name, int(owner.Uid), int(owner.Gid)); err != nil {
			return err
		}
	}
	return nil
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

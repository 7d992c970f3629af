package maintenance

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"qserver/cmd/qserver/cli"
	"qserver/internal/shell"
	"qserver/replication/cluster"
	"qserver/storage"
	"qserver/storage/datadir"
)

// useDataDir checks that dir is a directory and, if run as root, switches the process to the user who owns the tree
// file in dir (see actAsOwner). Commands call it before they touch the data directory of a stopped server, and use the
// returned path from then on. It does not lock the directory.
func useDataDir(dir string) (string, error) {
	dir = trimKyotoParameters(dir)

	info, err := os.Stat(dir)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return "", cli.WithCode(cli.ExitNoInput, fmt.Errorf("directory %s does not exist", dir))
	case err != nil:
		return "", lookupError(err)
	case !info.IsDir():
		return "", cli.WithCode(cli.ExitNoInput, fmt.Errorf("%s is not a directory", dir))
	}

	return actAsOwner(dir)
}

// isBadPath reports whether a lookup has failed because of its path, as opposed to the disk or the system.
func isBadPath(err error) bool {
	return errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission) ||
		errors.Is(err, syscall.ENOTDIR) || errors.Is(err, syscall.ELOOP) || errors.Is(err, syscall.ENAMETOOLONG)
}

// lookupError gives the error of an operand's lookup its exit status. A failing disk does not mean that it is missing.
func lookupError(err error) error {
	if isBadPath(err) {
		return cli.WithCode(cli.ExitNoInput, err)
	}
	return err
}

// trimKyotoParameters removes Kyoto Tycoon's tuning parameters from a path: queue.kct#ktopts=p becomes queue.kct. If a
// file has that whole name, the path is returned unchanged.
func trimKyotoParameters(operand string) string {
	path, parameters, _ := strings.Cut(operand, "#")
	hasParameters := strings.Contains(parameters, "=")

	_, err := os.Lstat(operand)
	if hasParameters && errors.Is(err, fs.ErrNotExist) {
		return path
	}
	return operand
}

// actAsOwner drops root's privileges. The process continues as the owner of the file at path or, for a data
// directory, of its tree file. That way the owner's server can open the files that this process writes, and
// symbolic links cannot lead it to other users' files. It returns path, or a relative path if the owner cannot
// reach path.
func actAsOwner(path string) (string, error) {
	dir := path
	file := datadir.TreePath(path)
	relativePath := "."

	info, err := os.Stat(path)
	if err != nil && !isBadPath(err) {
		return "", err
	}

	isFile := err == nil && !info.IsDir()
	if isFile {
		dir = filepath.Dir(path)
		file = path
		relativePath = filepath.Base(path)
	}

	changedDir, err := actAsOwnerOf(file, dir)
	if err != nil {
		return "", err
	}
	if changedDir {
		return relativePath, nil
	}
	return path, nil
}

// actAsOwnerOf permanently switches a process that runs as root to the owner of file, so that the server can use the
// files that the command creates.
//
// If the owner cannot reach file, as below a private parent directory, it also changes the working directory to dir and
// returns true. The caller must then use paths relative to dir.
func actAsOwnerOf(file, dir string) (changedDir bool, err error) {
	info, err := os.Lstat(file)
	if isBadPath(err) {
		return false, nil // if the file is missing, the command reports that later
	}
	if err != nil {
		return false, err // to continue as root would leave files that the server cannot open
	}

	const rootUID = 0
	owner := info.Sys().(*syscall.Stat_t)
	if os.Geteuid() != rootUID || owner.Uid == rootUID {
		return false, nil
	}

	// Open the directory while still root, because the owner may be unable to reach it by its path.
	openDir, err := os.Open(dir)
	if err != nil {
		return false, err
	}
	defer openDir.Close()

	uid := int(owner.Uid)
	switchError := func(err error) error {
		return fmt.Errorf("switch to user %d, who owns %s: %w; run this command as that user", uid, file, err)
	}
	if err := switchUser(uid, int(owner.Gid)); err != nil {
		return false, switchError(err)
	}

	if _, err := os.Lstat(file); err == nil { // the owner can reach it
		return false, nil
	}
	if err := openDir.Chdir(); err != nil {
		return false, switchError(err)
	}
	return true, nil
}

// switchUser permanently changes the process's user and groups.
func switchUser(uid, gid int) error {
	// Change the groups first: after Setuid, the process may no longer do so.
	if err := syscall.Setgroups([]int{gid}); err != nil {
		return err
	}
	if err := syscall.Setgid(gid); err != nil {
		return err
	}
	return syscall.Setuid(uid)
}

// dataDirError wraps an error from running command on dir, and adds an exit status or advice where it has one.
func dataDirError(command, dir string, err error) error {
	err = fmt.Errorf("%s %s: %w", command, dir, datadir.ExplainPermission(dir, err))
	if errors.Is(err, fs.ErrNotExist) {
		return cli.WithCode(cli.ExitNoInput, err)
	}

	// qserver repair fixes the store, but not a cluster node's Raft log.
	repairable := errors.Is(err, storage.ErrCorrupt) && !errors.Is(err, cluster.ErrLogCorrupt)
	if repairable && command != "repair" {
		return fmt.Errorf("%w; nothing was changed; qserver repair %s makes the directory usable again; %s",
			err, shell.Quote(dir), datadir.BeforeRepair)
	}

	if errors.Is(err, syscall.EIO) && command == "check" {
		return fmt.Errorf("%w; nothing was changed; check the disk and try again; "+
			"if a part of it stays unreadable, qserver repair %s saves the rest", err, shell.Quote(dir))
	}
	return err
}

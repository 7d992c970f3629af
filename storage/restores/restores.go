// Package restores orders the data directories of a volume on which each restore gets a new one: restored-1,
// restored-2 and so on, beside a first directory of any other name. The order is kept on the volume, so it survives a
// return to an earlier configuration.
package restores

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"

	"qserver/internal/fspath"
	"qserver/storage/datadir"
	"qserver/storage/ulog"
)

// abandonedFile marks the directory of a restore that was given up.
const abandonedFile = "abandoned"

// ErrNotCurrent is wrapped by the errors for a directory that a server must not use.
var ErrNotCurrent = errors.New("see docs/kubernetes.md#back-up-and-restore")

var restoredName = regexp.MustCompile(`^restored-([1-9][0-9]{0,8})$`)

// Number returns N for a directory named restored-N, and otherwise 0.
func Number(dir string) int {
	match := restoredName.FindStringSubmatch(filepath.Base(dir))
	if match == nil {
		return 0
	}

	number, _ := strconv.Atoi(match[1])
	return number
}

// Abandon marks the named directories beside dir, so that they neither replace dir nor are ever used again.
func Abandon(dir string, names []string) error {
	if slices.Contains(names, filepath.Base(dir)) {
		return fmt.Errorf("%s is both the data directory and to be abandoned; %w", dir, ErrNotCurrent)
	}

	for _, name := range names {
		sibling := filepath.Join(filepath.Dir(filepath.Clean(dir)), name)
		marked, err := isAbandoned(sibling)
		if err != nil {
			return err
		}
		if marked {
			continue // without a write, so that a server can start on a full disk
		}

		// Other volumes may have the directory, even if this one does not.
		if err := (ulog.OS{}).MkdirAll(sibling); err != nil {
			return err
		}
		if err := datadir.WriteFile(filepath.Join(sibling, abandonedFile), nil); err != nil {
			return err
		}
	}
	return nil
}

func isAbandoned(dir string) (bool, error) { return fspath.Taken(filepath.Join(dir, abandonedFile)) }

// CheckCurrent returns an error if dir was abandoned, or if a later restore has replaced it.
func CheckCurrent(dir string) error {
	abandoned, err := isAbandoned(dir)
	if err != nil {
		return err
	}
	if abandoned {
		return fmt.Errorf("%s was abandoned: return to the data directory that was used since; %w", dir, ErrNotCurrent)
	}

	others, err := siblings(dir)
	for _, other := range others {
		if Number(other) > Number(dir) && !wasKilled(other) {
			return fmt.Errorf("a later restore has replaced %s: use the data directory %s, or abandon that restore. "+
				"Other nodes may still accept jobs, so if you keep the restore, then run its qserver import on every node; %w",
				dir, filepath.Base(other), ErrNotCurrent)
		}
	}
	return err
}

// wasKilled reports whether dir has the remains of a restore that no longer runs. No server can have used them.
func wasKilled(dir string) bool {
	unfinished := func() bool { return errors.Is(datadir.RefuseUnfinishedRestore(dir), datadir.ErrUnfinishedRestore) }
	if !unfinished() {
		return false
	}

	lock, err := datadir.Acquire(dir)
	if err == nil {
		defer lock.Close()
	}
	return !errors.Is(err, datadir.ErrInUse) && unfinished() // it may have finished just now
}

// CheckFilled returns an error if dir is meant for a restore, but has no data.
func CheckFilled(dir string) error {
	if Number(dir) == 0 || !datadir.TreeMissing(dir) {
		return nil
	}

	hasLog, err := fspath.Taken(datadir.LogPath(dir))
	if err != nil || hasLog {
		return err
	}
	return fmt.Errorf("%s has no restored data: restore a backup, or return to the previous data directory; %w",
		dir, ErrNotCurrent)
}

// Replaced returns the data directories that a restore into dir replaces, the latest first.
func Replaced(dir string) ([]string, error) {
	if Number(dir) == 0 {
		return nil, nil
	}

	others, err := siblings(dir)
	return slices.DeleteFunc(others, func(other string) bool {
		return Number(other) >= Number(dir) || datadir.TreeMissing(other)
	}), err
}

// siblings returns the directories in the parent of dir that are not abandoned, the latest first.
func siblings(dir string) ([]string, error) {
	parent := filepath.Dir(filepath.Clean(dir))
	entries, err := os.ReadDir(parent)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}

	var dirs []string
	for _, entry := range entries {
		if !entry.IsDir() {
			continue
		}

		path := filepath.Join(parent, entry.Name())
		abandoned, err := isAbandoned(path)
		if err != nil && Number(path) > 0 { // others, such as lost+found, may be closed to this user
			return nil, err
		}
		if err == nil && !abandoned {
			dirs = append(dirs, path)
		}
	}

	slices.SortStableFunc(dirs, func(a, b string) int { return cmp.Compare(Number(b), Number(a)) })
	return dirs, nil
}

package datadir

import (
	"os"
	"path/filepath"
	"slices"
)

// reservedNames are the entries that a server reads, replaces or deletes in its data directory.
var reservedNames = append([]string{lockFile, roleFile, discardMarker, restoringFile, ClusterName, TokenName, AuditName, HistoryName, JobLogName, BackupName, LastBackupName}, discardedNames...)

// Owner returns the data directory whose server uses path, or "" if there is none. path must be absolute and contain no
// symbolic link. It need not exist.
func Owner(path string) string {
	// Walk up from path, because it may lie inside a reserved directory.
	for {
		parent := filepath.Dir(path)
		if parent == path { // the root
			return ""
		}

		hasReservedName := slices.Contains(reservedNames, filepath.Base(path))
		if hasReservedName && isDataDir(parent) {
			return parent
		}
		path = parent
	}
}

// isDataDir reports whether dir has a lock file and a tree, even one that is still being restored.
func isDataDir(dir string) bool {
	isFile := func(name string) bool {
		info, err := os.Lstat(filepath.Join(dir, name))
		return err == nil && info.Mode().IsRegular()
	}

	if !isFile(lockFile) {
		return false
	}
	return isFile(treeFile) || isFile(restoringFile)
}

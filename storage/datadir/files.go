package datadir

import (
	"errors"
	"io/fs"
	"path/filepath"

	"qserver/storage/ulog"
)

// The entries of a data directory. discardedNames and SetAsideNames list those that are deleted or moved away when a
// node starts over; all others are kept.
const (
	lockFile      = "lock"           // locked by the process that has the directory open; contains its pid
	treeFile      = "tree"           // checkpointed messages: see packages tree and schema
	logDir        = "ulog"           // the update log's segments: see package ulog
	slavesFile    = "slaves"         // the log position retained for each slave: see package replica
	roleFile      = "role"           // see Role
	partnersFile  = "partners"       // the servers that this one has replicated with: see package pair
	incomingDir   = "incoming"       // a snapshot being received
	outgoingDir   = "outgoing"       // snapshots being sent, and other temporary files; deleted on every start
	discardMarker = "discarded"      // marks a Discard in progress, which the next start completes after a crash
	restoringFile = "tree.restoring" // the tree that qserver restore is writing; no server starts while it exists

	incompleteMarker = "incomplete" // the data may lack acknowledged records: see MarkIncomplete

	ClusterName = "cluster"   // the Raft log, votes and node identity
	TokenName   = "token"     // authenticates local commands and slaves
	AuditName   = "audit.log" // operator actions
	HistoryName = "history"   // queue statistics for the dashboard's charts
	JobLogName  = "job-log"   // ended attempts: see package joblog
	BackupName  = "backup"    // the snapshot passed to a backup command

	LastBackupName = "last-backup" // when this server last completed a backup

	OwnRecordsPrefix = "own-records" // -FROM-TO: records exported by qserver rejoin
	AsidePrefix      = "aside"       // -TIME or .part: a cluster node's unusable data
	DivergedPrefix   = "diverged"    // -TIME or .part: a node's data with records that its cluster lacks

	CorruptClusterPrefix = "cluster-corrupt" // -TIME: the Raft log that qserver cluster recover -from-store could not read
)

// discardedNames lists what Discard deletes. Installing a snapshot (Prepare) replaces only the tree, the log and the slaves' positions.
var discardedNames = []string{logDir, incomingDir, outgoingDir, slavesFile, treeFile, incompleteMarker}

// SetAsideNames lists, in order, what a cluster node moves away before it rejoins as a new node.
func SetAsideNames() []string {
	return []string{ClusterName, logDir, treeFile, slavesFile, incomingDir}
}

// TreePath returns the path of the tree file in the data directory dir.
func TreePath(dir string) string { return filepath.Join(dir, treeFile) }

// LogPath returns the directory of the update log in the data directory dir.
func LogPath(dir string) string { return filepath.Join(dir, logDir) }

// SlavesPath returns the path of the file that lists the slaves for which the log is retained.
func SlavesPath(dir string) string { return filepath.Join(dir, slavesFile) }

// OutgoingPath returns the directory for snapshots that are being sent to slaves.
func OutgoingPath(dir string) string { return filepath.Join(dir, outgoingDir) }

// IncomingPart returns the path to which a snapshot is downloaded.
func IncomingPart(dir string) string { return filepath.Join(dir, incomingDir, "tree.part") }

// IncomingTree returns the path of a completely received snapshot, which the next start installs.
func IncomingTree(dir string) string { return filepath.Join(dir, incomingDir, treeFile) }

// RolePath returns the file that stores the Role.
func RolePath(dir string) string { return filepath.Join(dir, roleFile) }

// PartnersPath returns the file that lists the servers that this one has replicated with.
func PartnersPath(dir string) string { return filepath.Join(dir, partnersFile) }

// RemoveRole durably deletes the stored role, if any, so that the command-line flags apply again.
func RemoveRole(dir string) error { return removeRole(dir, ulog.OS{}) }

// removeRole deletes the role file, if there is one, and syncs dir so that the deletion survives a crash.
func removeRole(dir string, disk ulog.FS) error {
	err := disk.Remove(RolePath(dir))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}

	return disk.SyncDir(dir)
}

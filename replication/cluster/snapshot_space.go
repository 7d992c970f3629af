package cluster

import (
	"os"
	"path/filepath"

	"qserver/storage"
)

// A node must replace snapshotMetaFile before it can shorten its Raft log, even if its disk has no free block. Two files
// hold space for that:
//
//   - The temporary file of snapshotMetaFile is allocated in advance, so the next save does not compete with other writers.
//   - reserveFile is deleted if that save fails anyway: overwriting takes new blocks on a copy-on-write file system, and
//     there may have been no space for a new temporary file since the last save.
//
// Neither exists if the log is not on a real disk. Errors in creating them are ignored, because the next tick retries.
const (
	snapshotTempBytes = 4 << 10

	reserveFile  = "reserve.tmp"
	reserveBytes = 64 << 10
)

// reserveSnapshotSpace completes both files, as far as there is space. It takes n.snapshotFileMu.
func (n *Node) reserveSnapshotSpace() {
	n.snapshotFileMu.Lock()
	defer n.snapshotFileMu.Unlock()

	n.allocateSnapshotTempLocked()
	if path := filepath.Join(n.files.dir, reserveFile); n.needsSpace(path, reserveBytes) {
		_ = os.WriteFile(path, make([]byte, reserveBytes), 0o600) // unlike Allocate, this keeps the part that fits
	}
}

// allocateSnapshotTempLocked completes the temporary file of snapshotMetaFile. The caller holds n.snapshotFileMu.
func (n *Node) allocateSnapshotTempLocked() {
	path := filepath.Join(n.files.dir, snapshotMetaFile+tempSuffix)
	if !n.needsSpace(path, snapshotTempBytes) {
		return
	}

	if file, err := n.FS.OpenFile(path, os.O_RDWR|os.O_CREATE); err == nil {
		_ = file.Allocate(snapshotTempBytes)
		_ = file.Close()
	}
}

// needsSpace reports whether the log is on a real disk, and the file at path is missing or shorter than size.
func (n *Node) needsSpace(path string, size int64) bool {
	if n.raftLog.diskBytes == 0 {
		return false
	}

	info, err := os.Stat(path)
	return err != nil || info.Size() < size
}

// saveOnFullDisk saves a local snapshot, and gives up reserveFile if it needs that space.
func (n *Node) saveOnFullDisk(snapshot *sink) error {
	err := snapshot.commit()
	if err != nil && !storage.IsIOError(err) {
		_ = n.FS.Remove(filepath.Join(n.files.dir, reserveFile)) // it may be missing
		err = snapshot.commit()
	}

	n.noteSnapshotFailure("cannot save a snapshot", err)
	return err
}

package cluster

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/hashicorp/raft"

	"qserver/e2e/support/testdisk"
)

// Snapshots are saved although another writer takes every block that is free between two of them.
func TestSnapshotsOnFullDisk(t *testing.T) {
	const diskBytes = 1 << 20
	dir, _ := testdisk.Small(t, diskBytes)
	node := newNodeWithLog(t)
	node.files, node.snapshotFileMu = files{node.FS, dir}, make(lock, 1)
	node.raftLog.diskBytes = diskBytes

	filler, err := os.Create(filepath.Join(dir, "filler"))
	if err != nil {
		t.Fatal(err)
	}
	defer filler.Close()

	size := func(name string) int64 {
		content, _ := os.ReadFile(filepath.Join(dir, name))
		return int64(len(content))
	}

	var index uint64
	save := func(reserve int64) {
		t.Helper()
		if _, err := filler.Write(make([]byte, diskBytes)); !errors.Is(err, syscall.ENOSPC) {
			t.Fatalf("filling the disk: got %v, want %v", err, syscall.ENOSPC)
		}

		index++
		if err := node.saveOnFullDisk(&sink{node: node, meta: raft.SnapshotMeta{Index: index}}); err != nil {
			t.Fatalf("snapshot %d: %v", index, err)
		}
		if saved, err := node.asSnapshotStore().List(); err != nil || saved[0].Index != index {
			t.Fatalf("snapshot %d: read back %v, %v", index, saved, err)
		}
		if got := size(snapshotMetaFile + tempSuffix); index > 1 && got != snapshotTempBytes {
			t.Fatalf("snapshot %d: the next temporary file has %d bytes, want %d", index, got, snapshotTempBytes)
		}

		node.reserveSnapshotSpace()
		if got := size(reserveFile); got != reserve {
			t.Fatalf("snapshot %d: the reserve has %d bytes, want %d", index, got, reserve)
		}
	}

	// The first snapshot replaces no file, and leaves no space for the second one's temporary file.
	node.reserveSnapshotSpace()
	save(reserveBytes)

	// The reserve pays for that file. From then on, each replaced snapshot does.
	for range 3 {
		save(reserveBytes - int64(os.Getpagesize()))
	}
}

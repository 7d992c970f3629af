package server

import (
	"os"
	"path/filepath"
	"testing"
)

// TestUnreadableSnapshotBlocksPromotion checks that a slave does not become the master beside a snapshot that its next
// start may install. A link to itself stands in for an I/O error.
func TestUnreadableSnapshotBlocksPromotion(t *testing.T) {
	slave := &instance{Server: &Server{dataDir: t.TempDir()}}
	if slave.reopenIfSnapshotReady() {
		t.Error("without a snapshot: got a reopening, want none")
	}

	if err := os.Symlink("incoming", filepath.Join(slave.dataDir, "incoming")); err != nil {
		t.Fatal(err)
	}
	if !slave.reopenIfSnapshotReady() {
		t.Error("with an unreadable snapshot: got no reopening, want one")
	}
}

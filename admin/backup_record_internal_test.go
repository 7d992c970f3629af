package admin

import (
	"path/filepath"
	"testing"
	"time"

	"qserver/internal/journal"
	"qserver/storage"
)

func TestBackupRecordKeepsTheLastOne(t *testing.T) {
	st, err := storage.Open(t.TempDir(), storage.Options{MinFreeDisk: 1, SegmentBytes: 1 << 20})
	if err != nil {
		t.Fatal(err)
	}
	defer st.Close()
	files := t.TempDir()
	open := func(node string) *backupRecord {
		return openBackupRecord(journal.NewGroup(st).Backups, filepath.Join(files, node))
	}

	now := time.Now()
	if err := open("clock-ahead").set(now.AddDate(1, 0, 0)); err != nil {
		t.Fatal(err)
	}
	if err := open("clock-right").set(now); err != nil {
		t.Fatal(err)
	}

	for _, node := range []string{"clock-ahead", "clock-right", "new"} {
		if got := open(node).last().AtMS; got != now.UnixMilli() {
			t.Errorf("after a start of node %s, the last backup is at %d, want %d", node, got, now.UnixMilli())
		}
	}
}

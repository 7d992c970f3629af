package admin

import (
	"errors"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"qserver/admin/journal"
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
		record, err := openBackupRecord(journal.NewGroup(st).Backups, filepath.Join(files, node))
		if err != nil {
			t.Fatal(err)
		}
		return record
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

func TestUnreadableBackupRecordIsReported(t *testing.T) {
	unreadable := t.TempDir() // a directory can be opened, but not read
	if record, err := openBackupRecord(nil, unreadable); record == nil || !errors.Is(err, syscall.EISDIR) {
		t.Errorf("got the record %v and the error %v, want a record and the read's error", record, err)
	}
}

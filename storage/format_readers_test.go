package storage_test

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"qserver/storage"
	"qserver/storage/queue"
	"qserver/storage/settings"
)

// The first release wrote no formats into the file of its slaves. They hold back only format 5, until they reconnect.
func TestSlavesOfAnOlderMaster(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "slaves"), fmt.Appendf(nil, "3\t0\t%d\n", time.Now().UnixMilli()), 0o600); err != nil {
		t.Fatal(err)
	}
	s := open(t, dir, storage.Options{})
	if err := s.ChangeSettings(settings.Scope{Name: "q"}, func(v *settings.Values) error { return v.Parse("max_items", "1") }); err != nil {
		t.Error(err)
	}
	if s.NoteReader("3", 1) {
		t.Error("a slave that reads only format 1 is accepted")
	}
	if s.Reads() != queue.BaseFormat {
		t.Error("the slave counts as upgraded")
	}
	if !s.NoteReader("3", queue.NewestFormat) || s.Reads() != queue.NewestFormat {
		t.Error("the slave has connected after its upgrade, and counts as old")
	}
}

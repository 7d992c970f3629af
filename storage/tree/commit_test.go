package tree_test

import (
	"errors"
	"path/filepath"
	"syscall"
	"testing"
	"testing/synctest"

	"qserver/e2e/support/testdisk"
	"qserver/storage/tree"
)

func overwrite(tr *tree.Tree, value string) error {
	return tr.Update(func(x *tree.Tx) error { return x.Put(messages, key(1, 0), []byte(value)) })
}

func TestUpdateReportsWhetherItTookEffect(t *testing.T) {
	for _, written := range []bool{false, true} {
		path := filepath.Join(t.TempDir(), "tree")
		tr := open(t, path, tree.Options{})
		put(t, tr, 1, 0, 1, "old")
		tr.FailNextMeta(written)
		failure := overwrite(tr, "new")
		put(t, tr, 2, 0, 100, "later")
		m, err := content(tr)
		if got := m[rowKey(messages, key(1, 0))]; err != nil || (got == "new") != (failure == nil) {
			t.Errorf("Update returned %v, but the row is %q, %v", failure, got, err)
		}
		if err := tr.Close(); err != nil {
			t.Fatal(err)
		}
		checkFile(t, path, m)
	}
}

func TestFailedSyncKeepsThePagesOfReaders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tr := open(t, filepath.Join(t.TempDir(), "tree"), tree.Options{})
		put(t, tr, 1, 0, 1, "old")
		err := tr.View(func(v *tree.View) error {
			tr.FailNextMeta(true)
			for range 10 {
				_ = overwrite(tr, "new") // may be refused
			}
			got, _, err := v.Get(messages, key(1, 0))
			if string(got) != "old 0" {
				t.Errorf("the reader's row became %q", got)
			}
			return err
		})
		if err != nil {
			t.Error(err)
		}
		put(t, tr, 1, 0, 1, "after the reader")
	})
}

// Only a meta page that is visible, but may not be durable, makes the state uncertain.
func TestTwoFailedWritesInARow(t *testing.T) {
	for _, written := range []bool{false, true} {
		tr := open(t, filepath.Join(t.TempDir(), "tree"), tree.Options{})
		put(t, tr, 1, 0, 1, "old")

		tr.FailNextMeta(written)
		tr.FailRescue(t)
		if err := overwrite(tr, "new"); !errors.Is(err, syscall.EIO) {
			t.Errorf("written=%v: Update returned %v, want EIO", written, err)
		}

		if err := tr.Err(); (err != nil) != written {
			t.Errorf("written=%v: Err returned %v", written, err)
		}
		if err := overwrite(tr, "later"); (err != nil) != written {
			t.Errorf("written=%v: the next Update returned %v", written, err)
		}
	}
}

// bbolt panics with its locks held. A transaction that is already open needs them to end, and so does Close.
func TestUnreadableMetaPages(t *testing.T) {
	path := filepath.Join(t.TempDir(), "tree")
	tr := open(t, path, tree.Options{})
	put(t, tr, 1, 0, 1, "old")

	err := tr.View(func(*tree.View) error {
		heal := testdisk.FailMappedReads(t, path, 0, 1)
		defer heal()

		if _, err := content(tr); !errors.Is(err, syscall.EIO) || isDamage(err) {
			t.Errorf("View returned %v, want EIO", err)
		}
		if err := overwrite(tr, "new"); !errors.Is(err, syscall.EIO) || isDamage(err) {
			t.Errorf("Update returned %v, want EIO", err)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}

	put(t, tr, 1, 0, 1, "later")
	rows, err := content(tr)
	if err := errors.Join(err, tr.Close()); err != nil {
		t.Fatal(err)
	}
	checkFile(t, path, rows)
}

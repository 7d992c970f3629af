package restores

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"

	"qserver/storage/datadir"
)

// volume returns a directory with the given files.
func volume(t *testing.T, files string) string {
	root, content := t.TempDir(), fstest.MapFS{}
	for name := range strings.FieldsSeq(files) {
		content[name] = &fstest.MapFile{}
	}
	if err := os.CopyFS(root, content); err != nil {
		t.Fatal(err)
	}
	return root
}

func wantRefusal(t *testing.T, what string, err error, reason string) {
	t.Helper()
	if reason == "" && err != nil || reason != "" && !(errors.Is(err, ErrNotCurrent) && strings.Contains(err.Error(), reason)) {
		t.Errorf("%s: got %v, want %q", what, err, reason)
	}
}

func TestCheckCurrent(t *testing.T) {
	for _, c := range []struct{ files, dir, want string }{
		{"", "missing/data", ""},
		{"data/tree lost+found/1 restored-1.old/tree restored-2", "data", ""},
		{"data/tree restored-1/tree", "restored-1/", ""},
		{"data/tree restored-1/tree", "data", "use the data directory restored-1"},
		{"data/tree restored-1/cluster/identity", "data", "a later restore"}, // a node that awaits a snapshot
		{"restored-1/tree", "data", "a later restore"},                       // a volume that was replaced after the restore
		{"restored-9/tree restored-10/tree", "restored-9", "use the data directory restored-10"},
		{"data/tree restored-1/abandoned", "data", ""},
		{"data/tree restored-1/abandoned", "restored-1", "was abandoned"},
		{"data/tree restored-1/abandoned restored-2/tree", "data", "use the data directory restored-2"},
	} {
		wantRefusal(t, c.dir+" with "+c.files, CheckCurrent(volume(t, c.files)+"/"+c.dir), c.want)
	}
}

func TestUnfinishedRestoreCountsOnlyWhileItRuns(t *testing.T) {
	root := volume(t, "data/tree restored-1/tree restored-2/lock restored-2/tree.restoring")
	first := filepath.Join(root, "restored-1")
	wantRefusal(t, "beside a killed restore", CheckCurrent(first), "")
	wantRefusal(t, "before both restores", CheckCurrent(filepath.Join(root, "data")), "use the data directory restored-1")

	running, err := datadir.BeginRestore(filepath.Join(root, "restored-2"))
	if err != nil {
		t.Fatal(err)
	}
	defer running.Close()
	wantRefusal(t, "beside a running restore", CheckCurrent(first), "a later restore")
}

func TestCheckFilled(t *testing.T) {
	root := volume(t, "restored-1/tree restored-2/ulog/1 restored-3/tree.restoring")
	for dir, want := range map[string]string{
		"data": "", "restored-1": "", "restored-2": "", "restored-3": "no restored data", "restored-4": "no restored data",
	} {
		wantRefusal(t, dir, CheckFilled(filepath.Join(root, dir)), want)
	}
}

func TestAbandon(t *testing.T) {
	root := volume(t, "data/tree restored-1/tree")
	data, first := filepath.Join(root, "data"), filepath.Join(root, "restored-1")
	names := []string{"restored-1", "restored-2"}

	wantRefusal(t, "the directory in use", Abandon(first, names), "both")
	wantRefusal(t, "after that refusal", CheckCurrent(first), "")

	for range 2 {
		wantRefusal(t, "abandon", Abandon(data, names), "")
	}
	wantRefusal(t, "the earlier directory", CheckCurrent(data), "")
	for _, name := range names {
		wantRefusal(t, name, CheckCurrent(filepath.Join(root, name)), "was abandoned")
	}
	if _, err := os.Stat(filepath.Join(first, "tree")); err != nil {
		t.Errorf("the abandoned data is gone: %v", err)
	}
}

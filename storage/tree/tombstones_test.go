package tree_test

import (
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"qserver/e2e/support/testmode"
	"qserver/storage/tree"
)

const allRows, deletedRows = 40_000, 8000

// withDeletedHead returns a tree whose first rows are hidden by tombstones, too few to start a full merge.
func withDeletedHead(t *testing.T) (tr *tree.Tree, path string) {
	path = filepath.Join(t.TempDir(), "tree")
	tr = open(t, path, tree.Options{})
	pack(t, tr)
	put(t, tr, 1, 0, allRows, strings.Repeat("x", 100))
	for numbers := range slices.Chunk(testmode.Rand(t).Perm(deletedRows), 500) {
		must(t, changeRows(tr, numbers, discard), finishMerges(tr))
	}
	if stats := tr.RunStats(messages); stats.Tombstones != deletedRows {
		t.Fatalf("the tree has %+v; want %d tombstones", stats, deletedRows)
	}
	return tr, path
}

func TestScansSkipTombstonesOnlyOnce(t *testing.T) {
	tr, _ := withDeletedHead(t)
	for _, want := range []int{deletedRows, 0} {
		skipped, head := 0, ""
		must(t, tr.View(func(v *tree.View) error {
			return v.ScanWithDeleted(messages, nil, nil, func(key, _ []byte) error { head = string(key); return tree.ErrStop },
				func([]byte, int) error { skipped++; return nil }, nil)
		}))
		if skipped != want || head != string(key(1, deletedRows)) {
			t.Errorf("found %s after %d tombstones, want %d", head, skipped, want)
		}
		for more := true; more; {
			var err error
			more, err = tr.Merge(32 << 10)
			must(t, err)
		}
	}
	wantRowCount(t, tr, allRows-deletedRows)
}

func TestShrinkLeavesOnlyLiveRows(t *testing.T) {
	tr, path := withDeletedHead(t)
	rows, err := content(tr)
	_, before := tr.Size()
	must(t, err, tr.Shrink())
	if got := tr.RunStats(messages); got != (tree.RunStats{Runs: 1, Rows: allRows - deletedRows}) {
		t.Errorf("the tree has %+v", got)
	}
	if _, after := tr.Size(); before-after < deletedRows*100 {
		t.Errorf("only %d bytes were freed; want at least %d", before-after, deletedRows*100)
	}
	must(t, tr.Close())
	checkFile(t, path, rows)
}

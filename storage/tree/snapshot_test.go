package tree_test

import (
	"bytes"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"qserver/e2e/support/testmode"
	"qserver/storage/tree"
)

// TestStalledSnapshot checks that a snapshot whose reader has stopped blocks neither writers nor readers, and stays intact.
func TestStalledSnapshot(t *testing.T) {
	for name, work := range map[string]func(*testing.T, *tree.Tree){
		"shrink": func(t *testing.T, tr *tree.Tree) {
			if err := tr.Shrink(); err != nil {
				t.Fatal(err)
			}
		},
		"growth": func(t *testing.T, tr *tree.Tree) {
			if tree.Capacity() < 2<<30 {
				t.Skip("needs a 64-bit system")
			}
			value := strings.Repeat("x", 1<<20)
			for i, size := 0, int64(0); size <= testmode.Size[int64](1<<30, 32<<20); i += 8 {
				put(t, tr, 2, i, i+8, value)
				size, _ = tr.Size()
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			tr := open(t, filepath.Join(dir, "tree"), tree.Options{})
			put(t, tr, 1, 0, 100, "before")
			r, w := io.Pipe()
			defer r.Close()
			go func() { w.CloseWithError(tr.Copy(w)) }()
			var snapshot bytes.Buffer
			if _, err := io.CopyN(&snapshot, r, 1); err != nil {
				t.Fatal(err)
			}
			deadlock := time.AfterFunc(3*time.Minute, func() { r.Close() })
			work(t, tr)
			put(t, tr, 1, 100, 200, "after")
			wantRowCount(t, tr, 200)
			if !deadlock.Stop() {
				t.Fatal("the tree waited for the snapshot")
			}

			if _, err := io.Copy(&snapshot, r); err != nil {
				t.Fatal(err)
			}
			path := filepath.Join(dir, "snapshot")
			if err := os.WriteFile(path, snapshot.Bytes(), 0o600); err != nil {
				t.Fatal(err)
			}
			wantRowCount(t, open(t, path, tree.Options{}), 100)
		})
	}
}

// A nested read transaction deadlocks with a writer that remaps the file.
func TestCopyFileOpensOneTransaction(t *testing.T) {
	dir := t.TempDir()
	tr := open(t, filepath.Join(dir, "tree"), tree.Options{})
	put(t, tr, 1, 0, 100, "row")
	before := tr.ReadTransactions()
	if err := tr.CopyFile(tr.View, filepath.Join(dir, "copy"), nil); err != nil {
		t.Fatal(err)
	}
	if got := tr.ReadTransactions() - before; got != 1 {
		t.Errorf("got %d read transactions, want 1", got)
	}
}

func wantRowCount(t *testing.T, tr *tree.Tree, want int) {
	t.Helper()
	got := 0
	err := tr.View(func(v *tree.View) error {
		return v.Scan(messages, key(1, 0), key(2, 0), func(_, _ []byte) error { got++; return nil })
	})
	if err != nil || got != want {
		t.Fatalf("got %d rows, %v; want %d", got, err, want)
	}
}

package maintenance

import (
	"bytes"
	"io"
	"os"
	"strings"
	"testing"

	"qserver/cmd/qserver/cli"
	"qserver/storage"
	"qserver/storage/datadir"
)

func TestFailedDefragSaysWhatItLeft(t *testing.T) {
	dir := t.TempDir()
	err := defrag(t.Context(), []string{dir}, nil, io.Discard, io.Discard)
	if cli.ExitCode(err) != cli.ExitNoInput || strings.Contains(err.Error(), "compaction") {
		t.Errorf("an empty directory: got %v; want only that it is no data directory", err)
	}

	store, err := storage.Open(dir, storage.Options{})
	if err != nil {
		t.Fatal(err)
	}
	if err := store.Close(); err != nil {
		t.Fatal(err)
	}
	err = defrag(t.Context(), []string{dir}, nil, new(failsOnce), io.Discard)
	if cli.ExitCode(err) != cli.ExitIO || !strings.Contains(err.Error(), "the compaction is complete") {
		t.Errorf("a failed output: got %v; want an I/O error that says that the work is done", err)
	}

	// A directory in place of a file makes its read fail.
	if err := os.Mkdir(datadir.SlavesPath(dir), 0o700); err != nil {
		t.Fatal(err)
	}
	err = defrag(t.Context(), []string{dir}, nil, io.Discard, io.Discard)
	if cli.ExitCode(err) != cli.ExitIO || !strings.Contains(err.Error(), "the compaction is unfinished") {
		t.Errorf("a failed read: got %v; want an I/O error that says that the work is unfinished", err)
	}
}

func TestDefragRefusesCorruptMessages(t *testing.T) {
	dir, body := t.TempDir(), bytes.Repeat([]byte("body"), 2000)
	s, err := storage.Open(dir, storage.Options{})
	if err != nil {
		t.Fatal(err)
	}
	c := s.NewSession()
	if _, err := c.Enqueue([]byte("mail"), storage.PutRequest{Body: body}); err != nil {
		t.Fatal(err)
	}
	if err := c.Commit(); err != nil {
		t.Fatal(err)
	}
	c.Close()
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	if err := defrag(t.Context(), []string{dir}, nil, io.Discard, io.Discard); err != nil {
		t.Fatal(err)
	}

	tree, err := os.ReadFile(datadir.TreePath(dir))
	if err != nil {
		t.Fatal(err)
	}
	tree[bytes.Index(tree, body)+len(body)/2] ^= 1
	if err := os.WriteFile(datadir.TreePath(dir), tree, 0o600); err != nil {
		t.Fatal(err)
	}

	err = defrag(t.Context(), []string{dir}, nil, io.Discard, io.Discard)
	if cli.ExitCode(err) != cli.ExitData || !strings.Contains(err.Error(), "qserver repair "+dir) {
		t.Errorf("got %v, want a refusal that names qserver repair", err)
	}
	if after, err := os.ReadFile(datadir.TreePath(dir)); !bytes.Equal(after, tree) {
		t.Errorf("the tree has changed (%v)", err)
	}
}

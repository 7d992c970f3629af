package cluster_test

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"qserver/replication/cluster"
	"qserver/storage"
	"qserver/storage/datadir"
)

// runAlone runs the only server of a cluster on a data folder, enqueues messages and ends it.
func runAlone(t *testing.T, dir string, messages ...string) {
	leadAlone(t, dir, func(t *testing.T, _ *storage.Store, c *storage.Session) {
		for _, m := range messages {
			if _, err := c.Enqueue([]byte("q"), storage.PutRequest{Body: []byte(m)}); err != nil {
				t.Fatal(err)
			}
		}
		if _, err := cluster.LastEntry(dir); !errors.Is(err, datadir.ErrInUse) {
			t.Errorf("LastEntry beside a running server: got %v, want %v", err, datadir.ErrInUse)
		}
		if _, err := cluster.Recover(dir, nil); !errors.Is(err, datadir.ErrInUse) {
			t.Errorf("Recover beside a running server: got %v, want %v", err, datadir.ErrInUse)
		}
	})
}

func openAlone(t *testing.T, dir string) *cluster.Node {
	t.Helper()
	node, err := cluster.Open(cluster.Options{Dir: dir, Address: "server1:7001", Peers: []string{"server1:7001"}, Secret: []byte("secret"),
		Dial: newWires().dialer("server1:7001")})
	if err != nil {
		t.Fatal(err)
	}
	return node
}

// TestRecover makes a member's folder a single server's. Its store lacks the last entries of the cluster's log, as after a power cut.
func TestRecover(t *testing.T) {
	dir, old := t.TempDir(), t.TempDir()
	runAlone(t, dir, "a", "b")
	if err := os.CopyFS(old, os.DirFS(dir)); err != nil {
		t.Fatal(err)
	}
	runAlone(t, dir, "c", "d")
	for _, name := range []string{"tree", "ulog"} {
		if err := errors.Join(os.RemoveAll(filepath.Join(dir, name)), os.Rename(filepath.Join(old, name), filepath.Join(dir, name))); err != nil {
			t.Fatal(err)
		}
	}
	before, err := cluster.LastEntry(old)
	if err != nil {
		t.Fatal(err)
	}
	last, err := cluster.LastEntry(dir)
	if err != nil || last.Index <= before.Index || last.Term <= before.Term {
		t.Errorf("LastEntry: got %+v, %v, want one behind %+v", last, err, before)
	}
	r, err := cluster.Recover(dir, nil)
	if err != nil || r.Messages != 4 || r.Last != last {
		t.Fatalf("Recover: got %+v, %v, want 4 messages and %+v", r, err, last)
	}
	if _, err := cluster.Recover(dir, nil); err == nil || cluster.IsMember(dir) {
		t.Errorf("the folder is a member's still: %v", err)
	}
	store, err := storage.Open(dir, storage.Options{MinFreeDisk: 1})
	if err != nil {
		t.Fatal(err)
	}
	defer store.Close()
	c := store.NewSession()
	defer c.Close()
	for _, want := range []string{"a", "b", "c", "d"} {
		d, ok, err := c.Reserve([]byte("q"), storage.ReserveOptions{})
		if err != nil || !ok || string(d.Body) != want {
			t.Fatalf("got %q, %v, %v, want %q", d.Body, ok, err, want)
		}
	}
}

// TestSetAsideInterrupted: wherever a crash interrupts SetAside, the next start completes it. A server must not go on with a part of its data.
func TestSetAsideInterrupted(t *testing.T) {
	whole := t.TempDir()
	runAlone(t, whole, "a")
	names := []string{"cluster", "ulog", "tree"}
	for done := range len(names) + 1 {
		dir := t.TempDir()
		if err := errors.Join(os.CopyFS(dir, os.DirFS(whole)), os.Mkdir(filepath.Join(dir, "aside.part"), 0o700)); err != nil {
			t.Fatal(err)
		}
		for _, name := range names[:done] {
			if err := os.Rename(filepath.Join(dir, name), filepath.Join(dir, "aside.part", name)); err != nil {
				t.Fatal(err)
			}
		}
		if !cluster.IsMember(dir) {
			t.Errorf("after %d steps: the folder is taken for a single server's", done)
		}
		if err := openAlone(t, dir).Close(); err != nil {
			t.Fatal(err)
		}
		if cluster.IsMember(dir) {
			t.Errorf("after %d steps: the server is still the old one", done)
		}
		aside, _ := filepath.Glob(filepath.Join(dir, "aside-*"))
		if len(aside) != 1 {
			t.Fatalf("after %d steps: got %q, want one folder with the old data", done, aside)
		}
		for _, name := range names {
			if _, err := os.Stat(filepath.Join(aside[0], name)); err != nil {
				t.Errorf("after %d steps: %v", done, err)
			}
		}
		left, err := os.ReadDir(dir)
		if err != nil || slices.ContainsFunc(left, func(e os.DirEntry) bool { return e.Name() == "ulog" || e.Name() == "tree" }) {
			t.Errorf("after %d steps: %v is left, %v", done, left, err)
		}
	}
}

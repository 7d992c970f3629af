package cluster

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/hashicorp/raft"

	"qserver/e2e/support/faultfs"
	"qserver/storage"
	"qserver/storage/datadir"
	"qserver/storage/replica"
	"qserver/storage/ulog"
)

// TestUnlistableDirIsNoNewNode checks that a node without an identity counts as new only if it is known to have no votes.
func TestUnlistableDirIsNoNewNode(t *testing.T) {
	disk := faultfs.New()
	disk.Inject(func(op faultfs.Op) error {
		if op.Kind == faultfs.ReadDir {
			return syscall.EIO
		}
		return nil
	})

	_, err := files{fs: disk, dir: "cluster"}.read(identityFile, new(identity))
	if !errors.Is(err, syscall.EIO) {
		t.Errorf("reading a missing identity: got %v, want %v", err, syscall.EIO)
	}
}

// TestFailedMoveCanBeResumed checks that a start that cannot finish moving the node's data away lets the next one do so.
func TestFailedMoveCanBeResumed(t *testing.T) {
	dir := t.TempDir()
	node := &Node{Dir: dir, files: files{fs: ulog.OS{}, dir: filepath.Join(dir, clusterDirName)}}
	if err := os.MkdirAll(filepath.Join(unusableDirs.stagingDir(dir), clusterDirName), 0o700); err != nil {
		t.Fatal(err)
	}
	loop := divergedDirs.stagingDir(dir)
	if err := os.Symlink(loop, loop); err != nil {
		t.Fatal(err)
	}

	if err := node.prepareDirectory(); !errors.Is(err, syscall.ELOOP) {
		t.Fatalf("first start: got %v, want %v", err, syscall.ELOOP)
	}

	if err := os.Remove(loop); err != nil {
		t.Fatal(err)
	}
	if err := node.prepareDirectory(); err != nil {
		t.Errorf("second start: got %v, want no error", err)
	}
}

// TestFailedSnapshotReopensIfUnsure checks that a node does not go on beside a snapshot that its next start may install.
func TestFailedSnapshotReopensIfUnsure(t *testing.T) {
	node := newNodeWithLog(t)
	if err := os.Symlink("incoming", filepath.Join(node.Dir, "incoming")); err != nil {
		t.Fatal(err)
	}
	treeFile, err := os.CreateTemp(node.Dir, "")
	if err != nil {
		t.Fatal(err)
	}
	treeFile.Close() // makes the commit fail

	received := sink{node: node, treeFile: treeFile}
	if err := received.Close(); !errors.Is(err, os.ErrClosed) {
		t.Errorf("Close returned %v, want %v", err, os.ErrClosed)
	}

	close(node.events)
	if event := <-node.events; event != ErrReopen {
		t.Errorf("got the event %v, want %v", event, ErrReopen)
	}
}

// TestIOErrorIsNoDivergence checks that a node keeps its data if it cannot apply an entry because of an I/O error, or
// cannot tell whether a snapshot replaces that data.
func TestIOErrorIsNoDivergence(t *testing.T) {
	node := &Node{Dir: t.TempDir()}
	wantDiskError := func(cause error) {
		t.Helper()
		if reason := node.reasonToStop(cause); !errors.Is(reason, ErrDisk) || errors.Is(reason, ErrDiverged) {
			t.Errorf("reason to stop after %q: got %v, want only %v", cause, reason, ErrDisk)
		}
	}
	wantDiskError(syscall.EIO)

	if err := os.Symlink("incoming", filepath.Join(node.Dir, "incoming")); err != nil {
		t.Fatal(err)
	}
	wantDiskError(replica.ErrStream)
}

func TestUnreadableOutgoingSnapshotIsLogged(t *testing.T) {
	lines := make(logLines, 10)
	node := &Node{events: make(chan error, 1)}
	node.Log = slog.New(slog.NewTextHandler(lines, nil))
	node.setDefaults()
	store, err := storage.Open(t.TempDir(), storage.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer store.Close()

	unreadable, err := os.Open(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	defer unreadable.Close()

	reader := snapshotReader{node: node, file: unreadable, pace: store.NewPacer(), onProgress: func() {}}
	var reported error
	reader.onReadError = func(err error) { reported = err }
	_, readErr := reader.Read(make([]byte, 1))

	if !errors.Is(reported, readErr) {
		t.Errorf("the reader reports %v for the follower's status, want %q", reported, readErr)
	}
	if len(lines) == 0 || !strings.Contains(<-lines, readErr.Error()) {
		t.Errorf("%q is not logged", readErr)
	}
	if len(node.events) > 0 {
		t.Errorf("the node stops with %v", <-node.events)
	}
}

// Raft goes on to store the entries of the request whose term could not be saved.
func TestNoEntryIsStoredAfterFailedVote(t *testing.T) {
	node := newNodeWithLog(t)

	node.stopAfterVoteFailure(syscall.EIO)
	if err := node.raftLog.StoreLog(&raft.Log{Index: 1, Term: 3, Type: raft.LogNoop}); !errors.Is(err, syscall.EIO) {
		t.Errorf("StoreLog returned %v, want the vote's error", err)
	}
}

// newNodeWithLog returns a node that has an empty Raft log, but no Raft.
func newNodeWithLog(t *testing.T) *Node {
	node := &Node{Dir: t.TempDir(), events: make(chan error, 1)}
	node.setDefaults()

	options := logOptions{fs: faultfs.New(), keepBytes: 1 << 20, log: node.Log, leads: node.isElected}
	raftLog, err := openEntryLog("/log", options)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { raftLog.close() })

	node.raftLog = raftLog
	return node
}

// logLines receives the lines of a log.
type logLines chan string

func (l logLines) Write(line []byte) (int, error) {
	l <- string(line)
	return len(line), nil
}

func TestUnopenableSnapshotIsRemoved(t *testing.T) {
	dir := t.TempDir()
	store, err := storage.Open(dir, storage.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer store.Close()

	// Replace the file with a link to itself while it is being written.
	pattern := filepath.Join(datadir.OutgoingPath(dir), "*")
	reader := snapshotReader{node: &Node{store: store}, onProgress: func() {
		paths, _ := filepath.Glob(pattern)
		for _, path := range paths {
			if err := errors.Join(os.Remove(path), os.Symlink(path, path)); err != nil {
				t.Error(err)
			}
		}
	}}

	if err := reader.open(store); !errors.Is(err, syscall.ELOOP) {
		t.Fatalf("open: got %v, want %v", err, syscall.ELOOP)
	}
	if left, _ := filepath.Glob(pattern); len(left) > 0 {
		t.Errorf("got the files %q, want none", left)
	}
}

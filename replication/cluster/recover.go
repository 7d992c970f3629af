package cluster

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"qserver/storage"
	"qserver/storage/datadir"
	"qserver/storage/replica"
	"qserver/storage/ulog"
)

// Locking: LastEntry, Recover and RecoverStore lock the subdirectory "cluster" themselves, so they fail while the node
// runs. Opening the store locks the data directory. Their callers must hold neither lock. The methods of stoppedNode
// run on one goroutine, under the lock that openStopped has taken. IsMember needs no lock.

// IsMember reports whether a data directory belongs to a cluster node. It also returns true if an error keeps it
// from finding out.
func IsMember(dir string) bool {
	isMember, err := CheckMember(dir)
	return isMember || err != nil
}

// CheckMember reports whether a data directory belongs to a cluster node, or returns the error that keeps it from
// finding out.
func CheckMember(dir string) (bool, error) {
	// A node that crashed while setting aside unusable or diverged data may have no identity file. Only cluster nodes
	// set data aside in this way, so the unfinished move is proof enough.
	if kind, err := interruptedMove(dir); err != nil || kind != "" {
		return kind != "", err
	}

	clusterFiles := files{fs: ulog.OS{}, dir: filepath.Join(dir, clusterDirName)}
	var self identity
	found, err := clusterFiles.read(identityFile, &self)
	if errors.Is(err, datadir.ErrCorrupt) || errors.Is(err, datadir.ErrNewerFormat) {
		return true, nil // only a node has such files
	}
	if err != nil {
		return false, err
	}

	return found && self.Cluster != "", nil
}

// Position identifies an entry of the Raft log. Among several nodes, the most up to date is the one whose last entry
// has the highest term, and then the highest index. It is certain to have every acknowledged message only if these
// nodes are a majority.
type Position struct {
	Term  uint64 `json:"Term"`
	Index uint64 `json:"Index"`
}

// LastEntry returns the position of the last Raft entry in the data directory of a stopped node.
func LastEntry(dir string) (Position, error) {
	node, err := openStopped(dir)
	if err != nil {
		return Position{}, err
	}
	return node.last, node.close()
}

// stoppedNode is the opened Raft log of a node that is not running. It holds the directory's lock until close.
type stoppedNode struct {
	dir  string
	lock *datadir.Lock
	log  *entryLog
	last Position
}

// ErrLogCorrupt is wrapped by errors of LastEntry and Recover that RecoverStore can get around.
var ErrLogCorrupt = errors.New("the Raft log is corrupt")

// wrapRaftLogError adds ErrLogCorrupt to an error that shows corruption, so that callers can tell a corrupt Raft log
// from a corrupt store.
func wrapRaftLogError(err error) error {
	err = datadir.Classify(err)
	if errors.Is(err, datadir.ErrCorrupt) {
		return fmt.Errorf("%w: %w", ErrLogCorrupt, err)
	}
	return err
}

// lockStopped locks the cluster files of a node that is not running.
func lockStopped(dir string) (files, *datadir.Lock, error) {
	clusterFiles := files{fs: ulog.OS{}, dir: filepath.Join(dir, clusterDirName)}

	var self identity
	found, err := clusterFiles.read(identityFile, &self)
	switch {
	case errors.Is(err, datadir.ErrNewerFormat):
		return clusterFiles, nil, err
	case err != nil:
		// An unreadable identity must not prevent recovery, which does not need it.
	case !found || self.Cluster == "":
		return clusterFiles, nil, errors.New("it does not belong to a cluster")
	}

	lock, err := datadir.Acquire(clusterFiles.dir)
	return clusterFiles, lock, err
}

// openStopped locks and opens the Raft log of a node that is not running, for inspection or recovery, and finds its
// last entry. dir is the node's data directory. The caller must close the result.
func openStopped(dir string) (*stoppedNode, error) {
	clusterFiles, lock, err := lockStopped(dir)
	if err != nil {
		return nil, err
	}

	// Opening a deleted log would silently create an empty one.
	if err := requireRaftLogSegment(clusterFiles); err != nil {
		return nil, errors.Join(wrapRaftLogError(err), lock.Close())
	}

	node := &stoppedNode{dir: clusterFiles.dir, lock: lock}
	node.log, err = openEntryLog(filepath.Join(clusterFiles.dir, logDirName), logOptions{
		fs:        clusterFiles.fs,
		keepBytes: 1 << 62, // never compact
		log:       slog.New(slog.DiscardHandler),
		leads:     func() bool { return false },
	})
	if err != nil {
		return nil, errors.Join(wrapRaftLogError(err), lock.Close())
	}

	if err := node.findLast(clusterFiles); err != nil {
		return nil, errors.Join(wrapRaftLogError(err), node.close())
	}

	return node, nil
}

// ErrLogMissing is wrapped, together with storage.ErrCorrupt, by the error for a member whose Raft log has been
// deleted.
var ErrLogMissing = errors.New("the Raft log is missing")

// requireRaftLogSegment fails if a member's Raft log has been deleted. Opening it would create an empty one, and the
// node would vote for candidates that lack entries it has confirmed. A node's first segment is durable before it joins
// a cluster, and its last is never removed.
func requireRaftLogSegment(clusterFiles files) error {
	dir := filepath.Join(clusterFiles.dir, logDirName)
	names, err := clusterFiles.fs.ReadDir(dir)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}

	isSegment := func(name string) bool { return filepath.Ext(name) == ".ulog" }
	if !slices.ContainsFunc(names, isSegment) {
		return fmt.Errorf("%w: %w: no segments in %s", datadir.ErrCorrupt, ErrLogMissing, dir)
	}

	return nil
}

// findLast sets m.last to the last entry of the log or of the snapshot, whichever is later. It fails if entries are
// missing between the two.
func (m *stoppedNode) findLast(clusterFiles files) error {
	var snapshot raft.SnapshotMeta
	found, err := clusterFiles.read(snapshotMetaFile, &snapshot)
	if err != nil {
		return err
	}

	onDisk := inventory{files: clusterFiles, snapshot: snapshot, log: m.log}
	if err := onDisk.verifyLogFollowsSnapshot(); err != nil {
		return err
	}

	if found {
		m.log.rebaseOnSnapshot(snapshot.Index, snapshot.Term) // discards entries that do not connect to the snapshot
	}

	lastIndex, _ := m.log.LastIndex()
	if lastIndex <= snapshot.Index {
		m.last = Position{Term: snapshot.Term, Index: snapshot.Index}
		return nil
	}

	var lastEntry raft.Log
	if err := m.log.GetLog(lastIndex, &lastEntry); err != nil {
		return err
	}

	m.last = Position{Term: lastEntry.Term, Index: lastIndex}
	return nil
}

// close closes the Raft log and unlocks the node's cluster files.
func (m *stoppedNode) close() error { return errors.Join(m.log.close(), m.lock.Close()) }

// Recovered is what Recover has found.
type Recovered struct {
	Last     Position
	Messages int64
	Batches  int // unfinished ones, which the next start aborts
}

// Recover converts the data directory of a stopped node into that of a standalone server. It applies the whole Raft
// log, including entries that are not known to be committed, because they may have been acknowledged. It can be called
// again after an error or a crash.
func Recover(dir string, progress func(step string, done, total int64)) (recovered Recovered, err error) {
	node, err := openStopped(dir)
	if err != nil {
		return recovered, err
	}

	recovered.Last = node.last
	err = node.completeStore(dir, &recovered, progress)
	if err = errors.Join(err, node.close()); err != nil {
		return recovered, err
	}

	// Remove the cluster's files atomically, by a rename: a node with only some of them would forget its votes. The
	// next start deletes whatever a crash leaves behind.
	trashPath := datadir.OutgoingPath(dir)
	clearErr := os.RemoveAll(trashPath)
	renameErr := os.Rename(node.dir, trashPath)
	syncErr := ulog.OS{}.SyncDir(dir)
	if err := errors.Join(clearErr, renameErr, syncErr); err != nil {
		return recovered, err
	}

	return recovered, os.RemoveAll(trashPath)
}

// completeStore opens the store, applies the entries that it lacks, and closes it. It sets the counts in recovered.
func (m *stoppedNode) completeStore(
	dir string, recovered *Recovered, progress func(step string, done, total int64),
) error {
	store, err := openFollower(dir, progress)
	if err != nil {
		return err
	}

	lastIndex, _ := m.log.LastIndex()
	err = catchUp(m.log, store, lastIndex)
	if errors.Is(err, errForked) {
		// The cluster had split, and a leader with conflicting records overwrote the end of the Raft log. Ignore those
		// entries: the store has this node's own records.
		err = nil
	} else if errors.Is(err, replica.ErrStream) { // the log lacks the entries that follow the store
		err = fmt.Errorf("%w: %w", datadir.ErrCorrupt, err)
	}

	recovered.Messages = store.Stats().Items
	recovered.Batches = countBatches(store)
	return errors.Join(wrapRaftLogError(err), store.Close())
}

func countBatches(store *storage.Store) (count int) {
	for range store.Batches() {
		count++
	}
	return count
}

// openFollower opens the store as a follower's, so that its next master begins an epoch, skips the receipts of any
// missing records, and aborts the batches.
func openFollower(dir string, progress func(step string, done, total int64)) (*storage.Store, error) {
	return storage.OpenPassive(dir, storage.Options{Master: "cluster", Progress: progress})
}

// RecoveredStore is what RecoverStore has found.
type RecoveredStore struct {
	LSN      uint64
	Messages int64
	Batches  int    // unfinished ones, which the next start aborts
	Kept     string // where the cluster's files are now
}

// RecoverStore converts the data directory of a stopped node into that of a standalone server. Unlike Recover, it
// ignores the Raft log, so it works if that is corrupt. Records that had not reached the store are lost, even
// acknowledged ones. If dryRun is set, it only reports what the store has, and the node remains a member.
func RecoverStore(
	dir string, dryRun bool, progress func(step string, done, total int64),
) (recovered RecoveredStore, err error) {
	clusterFiles, lock, err := lockStopped(dir)
	if err != nil {
		return recovered, err
	}
	defer func() { err = errors.Join(err, lock.Close()) }()

	recovered, err = inspectStoppedStore(dir, progress)
	if err != nil {
		return recovered, err
	}
	if dryRun {
		return recovered, nil
	}

	// Leave the cluster by moving its files aside.
	suffix := time.Now().UTC().Format("-20060102-150405")
	recovered.Kept = filepath.Join(dir, datadir.CorruptClusterPrefix+suffix)
	if err := os.Rename(clusterFiles.dir, recovered.Kept); err != nil {
		return recovered, err
	}

	return recovered, ulog.OS{}.SyncDir(dir)
}

// inspectStoppedStore opens the existing store in dir, reads its LSN and number of messages, and closes it.
func inspectStoppedStore(
	dir string, progress func(step string, done, total int64),
) (recovered RecoveredStore, err error) {
	if _, err := os.Stat(datadir.TreePath(dir)); err != nil { // opening would create an empty store
		return recovered, err
	}

	store, err := openFollower(dir, progress)
	if err != nil {
		return recovered, err
	}

	recovered.LSN = store.AppliedLSN()
	recovered.Messages = store.Stats().Items
	recovered.Batches = countBatches(store)
	return recovered, store.Close()
}

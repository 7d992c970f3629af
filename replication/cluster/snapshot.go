package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"qserver/internal/fspath"
	"qserver/storage"
	"qserver/storage/datadir"
	"qserver/storage/ulog"
)

// snapshots is the Node in its role as raft.SnapshotStore. It keeps no data, because the server's store serves as the
// snapshot. The file "snapshot" only names the index up to which the store has everything on disk. The Raft log need
// not reach back further.
//
// The store's tree is copied only for a follower that needs entries which the log no longer has. It is sent as
//
//	ID of the history [16], the tree's file
//
// The follower receives it as a slave does, and reopens its store to install it. The tree may be ahead of the
// snapshot's index. The follower then skips the records that it already has.
type snapshots Node

// asSnapshotStore returns the node as a raft.SnapshotStore.
func (n *Node) asSnapshotStore() *snapshots { return (*snapshots)(n) }

const historyLen = 16

var errNoMetadata = errors.New("the snapshot's metadata is missing")

// List returns the one snapshot that snapshotMetaFile describes, or none if the file does not exist.
func (s *snapshots) List() ([]*raft.SnapshotMeta, error) {
	meta := new(raft.SnapshotMeta)
	found, err := s.files.read(snapshotMetaFile, meta)
	if !found || err != nil {
		(*Node)(s).noteSnapshotFailure("cannot read the snapshot's metadata", err)
		(*Node)(s).setMetadataFailure(cmp.Or(err, errNoMetadata))
		return nil, err
	}

	return []*raft.SnapshotMeta{meta}, nil
}

// Create returns the sink for a new snapshot, which is either local or received from the leader.
func (s *snapshots) Create(
	version raft.SnapshotVersion, index, term uint64,
	membership raft.Configuration, membershipIndex uint64, _ raft.Transport,
) (raft.SnapshotSink, error) {
	meta := raft.SnapshotMeta{
		Version:            version,
		ID:                 fmt.Sprintf("%d-%d-%d", term, index, time.Now().UnixNano()),
		Index:              index,
		Term:               term,
		Configuration:      membership,
		ConfigurationIndex: membershipIndex,
	}
	return &sink{node: (*Node)(s), meta: meta}, nil
}

// sink implements raft.SnapshotSink. Data is written to it only for a snapshot from the leader; a local one has just
// metadata.
type sink struct {
	node      *Node
	meta      raft.SnapshotMeta
	historyID []byte
	treeFile  *os.File
	synced    int64
	size      int64
}

func (s *sink) ID() string { return s.meta.ID }

// Write receives the next bytes of a snapshot from the leader. The first historyLen bytes identify the data's history,
// and are kept in memory. The rest is the store's tree file, which goes to disk and is fsynced periodically. Creating
// that file waits until a store is attached.
func (s *sink) Write(data []byte) (_ int, err error) {
	defer func() { s.node.noteSnapshotFailure("cannot store the leader's snapshot", err) }()

	headLen := min(historyLen-len(s.historyID), len(data))
	s.historyID = append(s.historyID, data[:headLen]...)
	if headLen == len(data) {
		return len(data), nil
	}

	if s.treeFile == nil {
		if err := s.createFile(); err != nil {
			return 0, err
		}
	}

	written, err := s.writeTree(data[headLen:])
	return headLen + written, err
}

// writeTree appends data to the incoming tree file, and fsyncs that after every storage.SyncEvery bytes.
func (s *sink) writeTree(data []byte) (int, error) {
	written, err := s.treeFile.Write(data)
	s.size += int64(written)
	if err != nil {
		return written, err
	}

	unsyncedBytes := s.size - s.synced
	if unsyncedBytes < storage.SyncEvery {
		return written, nil
	}

	s.synced = s.size
	return written, s.treeFile.Sync()
}

// createFile waits until a store is attached, and creates the incoming tree file.
func (s *sink) createFile() error {
	for s.node.attachedStore() == nil { // opening the store would delete the partial file
		if !s.node.sleep(10 * time.Millisecond) {
			return errNoStore
		}
	}

	path := storage.IncomingPart(s.node.Dir)
	err := ulog.OS{}.MkdirAll(filepath.Dir(path))
	if err != nil {
		return err
	}

	s.treeFile, err = os.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}

	s.node.Log.Info("receiving a snapshot from the leader")
	return nil
}

// Cancel aborts the snapshot, and deletes what has been received.
func (s *sink) Cancel() error {
	transferStarted := len(s.historyID) > 0 // a leader sends this ID first
	if transferStarted {
		// Disconnect, or Raft would read the rest of the snapshot, and do nothing else meanwhile.
		s.node.network.dropConns()
	}

	if s.treeFile == nil {
		return nil
	}

	return s.node.discardSnapshotFile(s.treeFile)
}

// discardSnapshotFile closes and deletes the temporary file of an incoming or outgoing snapshot.
func (n *Node) discardSnapshotFile(file *os.File) error {
	closeErr := file.Close()
	removeErr := os.Remove(file.Name())

	err := errors.Join(closeErr, removeErr)
	if err != nil {
		n.warnSparingly("cannot delete a snapshot's temporary file", "error", err)
	}
	return err
}

// Close commits the snapshot. If that fails although the received tree may be ready to install, it has the store
// reopened anyway.
func (s *sink) Close() error {
	err := s.commit()
	if err == nil {
		return nil
	}

	s.node.noteSnapshotFailure("cannot save a snapshot", err)
	if s.treeFile == nil {
		return err // a local snapshot has nothing to install
	}

	readyToInstall, lookupErr := s.node.snapshotWaits()
	if lookupErr == nil && !readyToInstall {
		return err
	}

	// Install the tree now, as after a crash. Later it would replace newer records.
	restoreErr := s.node.asFSM().Restore(nil)
	return errors.Join(err, lookupErr, restoreErr)
}

// snapshotWaits reports whether a received snapshot is ready for the store to install. Its error wraps ErrDisk.
func (n *Node) snapshotWaits() (bool, error) {
	waits, err := fspath.Exists(datadir.IncomingTree(n.Dir))
	if err != nil {
		return false, fmt.Errorf("%w: look for a received snapshot: %w", ErrDisk, err)
	}
	return waits, nil
}

// commit makes this the node's latest Raft snapshot, by saving its metadata. The caller must hold neither n.mu, which
// finishFile takes, nor n.snapshotFileMu.
func (s *sink) commit() error {
	// Data from the leader must be fsynced and verified first. For a local snapshot, the store already has the data.
	fromLeader := s.treeFile != nil
	if fromLeader {
		if err := s.node.raftLog.err(); err != nil { // the snapshot's term may not be stored
			return err
		}
		if err := s.finishFile(); err != nil {
			return err
		}
	}

	s.node.snapshotFileMu.Lock()
	defer s.node.snapshotFileMu.Unlock()

	var saved raft.SnapshotMeta
	found, err := s.node.files.read(snapshotMetaFile, &saved)
	if err != nil {
		return err
	}
	if found && saved.Index > s.meta.Index {
		return nil // a later snapshot was received while this one was being taken
	}

	// Save the metadata before trimming the log, because Raft needs its old entries if that fails.
	if err := s.node.files.write(snapshotMetaFile, &s.meta); err != nil {
		return err
	}
	s.node.allocateSnapshotTempLocked() // before another writer takes the space of the replaced file

	if fromLeader {
		s.node.raftLog.rebaseOnSnapshot(s.meta.Index, s.meta.Term) // discards entries that do not connect to it
	}

	return nil
}

// finishFile fsyncs, closes and verifies the received tree, which the store installs when it is next opened.
func (s *sink) finishFile() error {
	if err := errors.Join(s.treeFile.Sync(), s.treeFile.Close()); err != nil {
		return err
	}

	// Verify every row, and move the file to where the store looks for a snapshot to install.
	const masterName = "cluster" // stands in for a master's address
	var noProgress func(done, total int64)
	position, err := storage.PrepareSnapshot(s.node.Dir, [historyLen]byte(s.historyID), masterName, noProgress)
	if err != nil {
		return err
	}

	s.node.Log.Info("snapshot received from the leader", "bytes", s.size, "lsn", position.LSN)

	s.node.mu.Lock()
	s.node.committedLSN = max(s.node.committedLSN, position.LSN) // the store must reach this before the node leads
	s.node.mu.Unlock()
	return nil
}

// Open returns the latest snapshot's metadata and an empty reader. Neither side needs the data from here:
// transport.InstallSnapshot copies the tree once the follower is reachable, and the follower's store installs it when
// it is reopened.
func (s *snapshots) Open(string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	if r := s.raft.Load(); r != nil && r.State() == raft.Leader {
		s.refresh(r)
	}

	saved, err := s.List()
	if err != nil {
		return nil, nil, err
	}
	if len(saved) == 0 {
		return nil, nil, errNoMetadata
	}

	return saved[0], io.NopCloser(eof{}), nil
}

// refresh takes a new snapshot, so that a follower needs no entry that this node lacks or cannot read. If that fails,
// the previous one remains.
func (s *snapshots) refresh(r *raft.Raft) {
	err := r.Snapshot().Error()
	upToDate := err == nil || errors.Is(err, raft.ErrNothingNewToSnapshot)
	if upToDate {
		return
	}

	// Raft takes none right after a membership change, which is when a new member needs it. Commit an entry, and retry.
	ctx, cancel := context.WithTimeout(s.ctx, majorityProbeTimeout)
	defer cancel()

	barrier := r.Barrier(majorityProbeTimeout)
	if err := awaitFuture(ctx, barrier); err != nil {
		return
	}

	_ = r.Snapshot().Error()
}

type eof struct{}

func (eof) Read([]byte) (int, error) { return 0, io.EOF }

// snapshotReader reads an outgoing snapshot: the history's ID, and then a temporary copy of the tree. It slows down
// while clients are busy.
type snapshotReader struct {
	node         *Node
	file         *os.File
	unreadHeader []byte
	size         int64
	pace         *storage.Pacer
	release      func()
	onProgress   func() // called whenever a part has been written or sent
	onReadError  func(error)
	allRead      atomic.Bool
}

// openOutgoingSnapshot writes a temporary copy of the store for a follower, and returns a reader for it. The copy
// covers at least the last Raft snapshot. onProgress is called whenever writing or reading it makes progress.
//
// The caller must close the result. Until then n.snapshotSendMu stays locked. The follower will need the entries after
// the snapshot, so the Raft log is compacted meanwhile only if the store is out of disk space.
func (n *Node) openOutgoingSnapshot(onProgress func()) (*snapshotReader, error) {
	store := n.attachedStore()
	if store == nil {
		return nil, errNoStore
	}

	n.snapshotSendMu.Lock()
	resumeCompaction := n.raftLog.pauseCompaction()
	reader := &snapshotReader{
		node: n,
		release: func() {
			resumeCompaction()
			n.snapshotSendMu.Unlock()
		},
		pace:       store.NewPacer(),
		onProgress: onProgress,
	}

	if err := reader.open(store); err != nil {
		n.noteOutgoingFailure("cannot create a snapshot for a follower", err)
		reader.release()
		return nil, err
	}

	n.Log.Info("sending a snapshot to a follower", "bytes", reader.size)
	return reader, nil
}

// open prepares the snapshot that c will send to a follower. It copies the store's data to a temporary file, which
// Close deletes. It returns errNoStore if the node stops using this store during the copy.
func (c *snapshotReader) open(store *storage.Store) error {
	// Given a slave's name, WriteSnapshot retains the update log so that the slave can catch up afterwards. A follower
	// catches up from the Raft log instead.
	const noSlaveName = ""
	path, err := store.WriteSnapshot(noSlaveName, func(int64, int64) error {
		if c.node.attachedStore() != store {
			return errNoStore // the store is about to close, and would wait for this snapshot
		}
		c.onProgress()
		return nil
	})
	if err != nil {
		return err
	}

	if c.file, err = os.Open(path); err != nil {
		return errors.Join(err, os.Remove(path))
	}

	info, err := c.file.Stat()
	if err != nil {
		return errors.Join(err, c.file.Close(), os.Remove(path))
	}

	// The file is preceded by the store's history ID, which the follower needs to install it.
	history := store.History()
	c.unreadHeader = history[:]
	c.size = historyLen + info.Size()
	return nil
}

// Read returns the snapshot's header, and then its file. While the store is busy, it pauses after each read of the
// file, so as not to slow down clients.
func (c *snapshotReader) Read(buf []byte) (int, error) {
	if len(c.unreadHeader) > 0 {
		count := copy(buf, c.unreadHeader)
		c.unreadHeader = c.unreadHeader[count:]
		return count, nil
	}

	c.onProgress()
	begin := time.Now()
	count, err := c.file.Read(buf)
	c.allRead.Store(err != nil) // io.EOF or a failure: no more data follows
	if err != nil && !errors.Is(err, io.EOF) {
		c.onReadError(err)
		c.node.noteOutgoingFailure("cannot read the snapshot for a follower", err)
	}

	workTime := 2 * time.Since(begin) // the kernel needs about as long again to send it
	c.pace.Rest(workTime)             // sleeps in proportion
	return count, err
}

// Close deletes the temporary file, unlocks n.snapshotSendMu, and lets the Raft log be compacted again.
func (c *snapshotReader) Close() error {
	defer c.release()
	return c.node.discardSnapshotFile(c.file)
}

package storage

import (
	"bufio"
	"errors"
	"fmt"
	"os"
	"syscall"
	"time"

	"qserver/internal/fspath"
	"qserver/storage/checkpoint"
	"qserver/storage/datadir"
	"qserver/storage/tree"
	"qserver/storage/ulog"
)

// A slave starts from a snapshot of the master's tree, which the names in this file call a copy. Later records come
// from the log. The master first writes the snapshot to a file in its outgoing/ directory and sends that, so that a
// slow network does not keep a read of the tree open. The slave receives it as incoming/tree.part. PrepareSnapshot
// verifies it and moves it to incoming/tree, from where the next Open installs it (package datadir).

// IncomingPart returns the path at which to receive a snapshot for the data directory dir.
func IncomingPart(dir string) string { return datadir.IncomingPart(dir) }

// WriteSnapshot writes a snapshot of the tree to a new file in the outgoing/ directory, and returns its path. The
// caller must remove the file.
//
// The log after the snapshot is retained for the named slave from the start of the call. For a cluster's follower,
// which does not need that log, name is empty. WriteSnapshot slows down while clients are busy: see Pacer. It calls
// progress periodically, and stops if that returns an error or the store is closed.
func (s *Store) WriteSnapshot(name string, progress func(done, total int64) error) (path string, err error) {
	if err := s.delayClose(); err != nil {
		return "", err
	}
	defer s.wg.Done() // lets Close continue

	s.snapshots.Add(1)
	defer s.snapshots.Add(-1)

	progressWhileOpen := func(done, total int64) error {
		if err := progress(done, total); err != nil {
			return err
		}
		return s.checkOpen()
	}

	if name != "" {
		s.retention.Retain(name, s.checkpointer.treeLSN())
	}

	// Find out first whether the tree is corrupt, because the receiver would reject a plain copy of such a tree.
	corrupt, err := s.verifyTree(progressWhileOpen)
	if err != nil {
		return "", err
	}

	return s.createOutgoingSnapshot(name, corrupt, progressWhileOpen)
}

// createOutgoingSnapshot writes a snapshot to a new file in outgoing/, which it removes again after a failure.
func (s *Store) createOutgoingSnapshot(
	slave string, corrupt bool, progress func(done, total int64) error,
) (path string, err error) {
	dir := datadir.OutgoingPath(s.dir)
	if err := fspath.MkdirAll(dir, 0o700); err != nil {
		return "", err
	}
	file, err := os.CreateTemp(dir, "tree-*")
	if err != nil {
		return "", err
	}

	writeErr := s.writeSendableSnapshot(file, slave, corrupt, progress)
	closeErr := file.Close()
	if err := errors.Join(writeErr, closeErr); err != nil {
		removeErr := os.Remove(file.Name())
		return "", errors.Join(fmt.Errorf("create a snapshot for a slave: %w", err), removeErr)
	}
	return file.Name(), nil
}

// writeSendableSnapshot writes a snapshot to file, salvages it if the tree is corrupt, and syncs the log.
func (s *Store) writeSendableSnapshot(
	file *os.File, slave string, corrupt bool, progress func(done, total int64) error,
) error {
	if err := s.writeSnapshot(file, slave, progress); err != nil {
		return err
	}

	if corrupt {
		report := func(done, total int64) { _ = progress(done, total) }
		if err := s.checkpointer.file.SalvageSnapshot(file.Name(), report); err != nil {
			return err
		}
	}

	// The snapshot's records must be durable here before another node has them.
	return s.Sync()
}

// writeSnapshot writes a copy of the tree to file, and retains the log after it for the named slave, if any. The copy
// is consistent without the log, because the slave may be backed up or promoted before it gets another record.
func (s *Store) writeSnapshot(file *os.File, slave string, progress func(done, total int64) error) error {
	// Bring the tree nearly up to date first, because viewStandalone blocks other checkpoints while it does the rest.
	if err := s.catchUpForSnapshot(progress); err != nil {
		return err
	}

	return s.checkpointer.viewStandalone(func(view *tree.View, lsn uint64) error {
		// Do not start a copy that cannot fit, because the attempt would take the space that acks need.
		freeBytes, _, err := datadir.Space(s.dir)
		spaceKnown := err == nil
		if spaceKnown && freeBytes < view.Size() {
			neededMiB := view.Size()>>20 + 1
			return fmt.Errorf("it needs %d MiB: %w", neededMiB, syscall.ENOSPC)
		}

		if slave != "" {
			s.retention.Retain(slave, lsn)
		}

		return s.writeViewPaced(file, view, progress)
	})
}

// catchUpForSnapshot brings the tree up to the log's current end, and calls progress after each batch.
func (s *Store) catchUpForSnapshot(progress func(done, total int64) error) error {
	// Do not flush in a cluster, where staged records may be waiting for the very follower that needs this snapshot.
	if s.opts.Consensus == nil {
		if err := s.flush(); err != nil {
			return err
		}
	}

	cp := s.checkpointer
	end := s.AppliedLSN()
	for cp.treeLSN() < end {
		if _, err := cp.checkpointBatch(end); err != nil {
			return err
		}
		if err := progress(0, 0); err != nil { // nothing is copied yet, but the caller may want to stop
			return err
		}
	}
	return nil
}

// writeViewPaced writes view to file in chunks, and yields to clients between them.
func (s *Store) writeViewPaced(file *os.File, view *tree.View, progress func(done, total int64) error) error {
	paced := &pacedFile{
		file:     file,
		pace:     s.NewPacer(),
		since:    time.Now(),
		total:    view.Size(),
		progress: progress,
	}

	buffered := bufio.NewWriterSize(paced, snapshotChunkBytes)
	if _, err := view.WriteTo(buffered); err != nil {
		return err
	}
	return buffered.Flush()
}

// verifyTree reports whether the tree is corrupt. A receiver would reject a plain copy of it as corrupted in transit.
func (s *Store) verifyTree(progress func(done, total int64) error) (corrupt bool, err error) {
	pacer := s.NewPacer()
	workBegan := time.Now()
	err = s.checkpointer.file.VerifyRows(func(_, total int64) error {
		pacer.Rest(time.Since(workBegan))
		workBegan = time.Now()
		return progress(0, total) // nothing is copied yet
	})

	if errors.Is(datadir.Classify(err), ErrCorrupt) {
		_ = s.noteFailedRead(err)
		return true, nil
	}
	return false, err
}

// pacedFile writes a snapshot to file. After each write, it reports progress and pauses as its Pacer decides.
type pacedFile struct {
	file        *os.File
	pace        *Pacer
	since       time.Time // the end of the last rest
	done, total int64
	progress    func(done, total int64) error
}

// Write writes data, reports the progress, and pauses for clients. Once the file is large, it also fsyncs at each
// multiple of SyncEvery bytes.
func (w *pacedFile) Write(data []byte) (written int, err error) {
	written, err = w.file.Write(data)
	doneBefore := w.done
	w.done += int64(written)

	isLargeFile := w.done > maxUnsyncedBytes
	crossedSyncBoundary := w.done/SyncEvery != doneBefore/SyncEvery
	needsSync := isLargeFile && crossedSyncBoundary
	if err == nil && needsSync {
		err = w.file.Sync()
	}
	if err == nil {
		err = w.progress(w.done, w.total)
	}

	w.pace.Rest(time.Since(w.since))
	w.since = time.Now()
	return written, err
}

const (
	snapshotChunkBytes = 128 << 10 // bytes written at a time
	// SyncEvery is the number of bytes between two fsyncs of a snapshot. More unsynced data would delay the log's
	// fsyncs.
	SyncEvery = 8 << 20
	// maxUnsyncedBytes is the size up to which an outgoing snapshot is never fsynced. Such a file is usually sent and
	// removed before it reaches the disk.
	maxUnsyncedBytes = 256 << 20
)

// PrepareSnapshot verifies every row of the snapshot at IncomingPart(dir), and moves it to where the next Open installs
// it. It returns the snapshot's log position. history is the master's history ID, and master is its host:port.
// progress, unless nil, is called periodically with the number of verified bytes.
func PrepareSnapshot(dir string, history [16]byte, master string, progress func(done, total int64)) (ulog.Position, error) {
	position, err := checkpoint.AdoptSnapshot(IncomingPart(dir), history, master, progress)
	if err != nil {
		return position, datadir.Classify(err)
	}
	return position, datadir.AcceptSnapshot(dir)
}

// Pacer slows down background work, such as a snapshot for a slave, to protect client latency. While the store is busy
// with records, each piece of work is followed by a pause of several times its length. A request that arrives during a
// piece may have to wait for it, so pieces must take well under a millisecond. A Pacer is not safe for concurrent use.
type Pacer struct {
	store        *Store
	busy         bool
	lsn          uint64        // the end of the log when busy was last computed
	lastCheck    time.Time     // when that was
	pendingPause time.Duration // accumulated pause that has not been taken yet
}

const (
	pauseFactor        = 4                      // ratio of pause to work
	minPause           = time.Millisecond       // shorter ones add up: an idle runtime on Linux sleeps whole milliseconds
	maxPause           = 500 * time.Millisecond // the longest pause, because the receiver waits for signs of progress
	busyCheckEvery     = 20 * time.Millisecond
	busyRecordInterval = 10 * time.Millisecond // the store is busy if it writes a record at least this often
)

// NewPacer returns a Pacer that assumes that the store is busy until its first measurement.
func (s *Store) NewPacer() *Pacer {
	return &Pacer{store: s, busy: true, lsn: s.ulog.Written().LSN, lastCheck: time.Now()}
}

// Rest pauses in proportion to worked, the duration of the last piece of work, if the store is busy.
//
// The store is busy if it has recently logged at least one record per busyRecordInterval.
func (p *Pacer) Rest(worked time.Duration) {
	now := time.Now()
	if elapsed := now.Sub(p.lastCheck); elapsed >= busyCheckEvery {
		lsn := p.store.ulog.Written().LSN
		newRecords := lsn - p.lsn
		p.busy = time.Duration(newRecords)*busyRecordInterval >= elapsed
		p.lsn = lsn
		p.lastCheck = now
	}

	if !p.busy {
		p.pendingPause = 0
		return
	}

	// Let short pauses add up until they are worth a sleep.
	p.pendingPause = min(p.pendingPause+pauseFactor*worked, maxPause)
	if p.pendingPause >= minPause {
		time.Sleep(p.pendingPause)
		p.pendingPause = 0
	}
}

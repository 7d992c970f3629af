package storage

import (
	"context"
	"crypto/rand"
	"errors"
	"io"
	"os"
	"path/filepath"
	"sync"
	"time"

	"qserver/internal/fspath"
	"qserver/storage/checkpoint"
	"qserver/storage/datadir"
	"qserver/storage/tree"
)

// Snapshot is the store's state after one record. It is valid only during the callback of Store.Snapshot. Its methods
// yield to clients (see Pacer), and fail once the context is canceled or the store is closed. It is not safe for
// concurrent use.
type Snapshot struct {
	LSN  uint64 // of its last record
	Size int64  // bytes that WriteTo writes; Verify may change it

	Salvaged bool // Verify has found corrupt messages, and omitted them

	ctx   context.Context
	store *Store
	view  *tree.View
	file  *os.File // replaces view if Salvaged; unlinked
	pace  *Pacer
	since time.Time // the end of the last pause
}

// Snapshot passes the callback a consistent view of the store, as a backup needs. The view includes everything
// acknowledged so far. The callback must not wait for the network, because the tree cannot reuse freed pages until it
// returns.
func (s *Store) Snapshot(ctx context.Context, callback func(*Snapshot) error) error {
	s.snapshots.Add(1)
	defer s.snapshots.Add(-1)

	err := s.viewStandalone(ctx, func(view *tree.View, lsn uint64) error {
		snapshot := &Snapshot{
			LSN:   lsn,
			Size:  view.Size(),
			ctx:   ctx,
			store: s,
			view:  view,
			pace:  s.NewPacer(),
			since: time.Now(),
		}
		defer func() {
			if snapshot.file != nil { // opened if Verify has salvaged a corrupt tree
				snapshot.file.Close()
			}
		}()

		return callback(snapshot)
	})
	return datadir.Classify(err)
}

// Snapshotting reports whether the store is being copied for a backup, a slave or a follower, which burdens its disk.
func (s *Store) Snapshotting() bool { return s.snapshots.Load() > 0 }

// viewStandalone calls callback with a tree that has every record so far and needs no log. Close waits for it.
func (s *Store) viewStandalone(ctx context.Context, callback func(view *tree.View, lsn uint64) error) error {
	if err := s.delayClose(); err != nil {
		return err
	}
	defer s.wg.Done() // delayClose has called Add

	if err := s.Checkpoint(ctx); err != nil {
		return err
	}
	return s.checkpointer.viewStandalone(callback)
}

// delayClose makes Close wait until the caller calls s.wg.Done. It fails if the store has been closed or has failed.
func (s *Store) delayClose() error {
	s.indexMu.Lock()
	defer s.indexMu.Unlock()

	if err := s.checkOpenLocked(); err != nil {
		return err
	}

	s.wg.Add(1)
	return nil
}

// checkOpen returns an error if the store has been closed or has failed.
func (s *Store) checkOpen() error {
	s.indexMu.Lock()
	defer s.indexMu.Unlock()
	return s.checkOpenLocked()
}

// viewStandalone runs a checkpoint, and gives callback a read-only view of the tree that can be restored without the
// log. It blocks other checkpoints until the view is open, so callers should checkpoint first to keep that short.
func (cp *checkpointer) viewStandalone(callback func(view *tree.View, lsn uint64) error) error {
	cp.treeMu.Lock()
	unlock := sync.OnceFunc(cp.treeMu.Unlock)
	defer unlock()

	if err := cp.checkpointStandaloneLocked(); err != nil {
		return err
	}

	lsn := cp.file.Base().Position.LSN
	return cp.file.View(func(view *tree.View) error {
		unlock() // the open view no longer changes, so checkpoints may continue
		return callback(view, lsn)
	})
}

// Verify checks the checksum of every row. It omits corrupt messages where Store.SnapshotTo would, and fails on other
// corruption. progress is called with bytes, and its error ends the call.
func (p *Snapshot) Verify(progress func(done, total int64) error) error {
	pauseAndReport := func(done, total int64) error {
		if err := p.pause(); err != nil {
			return err
		}
		return progress(done, total)
	}

	err := p.view.VerifyRows(pauseAndReport)
	corrupt := errors.Is(datadir.Classify(err), ErrCorrupt)
	if !corrupt {
		return err
	}

	_ = p.store.noteFailedRead(err)
	return p.salvage(pauseAndReport)
}

// salvage copies the intact rows of a corrupt tree to a temporary file, which becomes the snapshot's content.
func (p *Snapshot) salvage(progress func(done, total int64) error) error {
	dir := datadir.OutgoingPath(p.store.dir)
	if err := fspath.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	path := filepath.Join(dir, "tree-"+rand.Text())
	defer os.Remove(path) // the open file stays readable

	withView := func(callback func(*tree.View) error) error { return callback(p.view) }
	err := p.store.checkpointer.file.CopyFile(withView, path, progress)
	if err != nil {
		return err
	}

	p.file, err = os.Open(path)
	if err != nil {
		return err
	}

	info, err := p.file.Stat()
	if err != nil {
		return err
	}
	p.Size = info.Size()
	p.Salvaged = true
	return nil
}

// WriteTo writes the snapshot as a tree file, for RenewSnapshot. It pauses for clients between writes, in proportion to
// the time that it has worked, including the time spent in w.
func (p *Snapshot) WriteTo(w io.Writer) (int64, error) {
	paced := pacedSnapshot{Snapshot: p, w: w}
	if p.Salvaged {
		return io.Copy(paced, p.file)
	}
	return p.view.WriteTo(paced)
}

// pause yields to clients in proportion to the work since the last pause. It returns an error if the context is
// canceled or the store has ended.
func (p *Snapshot) pause() error {
	p.pace.Rest(time.Since(p.since))
	p.since = time.Now()

	if err := context.Cause(p.ctx); err != nil {
		return err
	}
	return p.store.checkOpen()
}

type pacedSnapshot struct {
	*Snapshot
	w io.Writer
}

// Write pauses for clients if the store is busy, and then writes data.
func (p pacedSnapshot) Write(data []byte) (int, error) {
	if err := p.pause(); err != nil {
		return 0, err
	}
	return p.w.Write(data)
}

// RenewSnapshot turns the verified snapshot at path into the tree of a new data directory. It gets its own history, IDs
// and receipts, its reserved messages become ready, and its unfinished bulk actions end. With recount, the queues'
// counters are recomputed from their rows.
func RenewSnapshot(path string, recount bool) error {
	if err := checkpoint.Renew(path, receiptGap(), firstIDOfRestore(), recount); err != nil {
		return datadir.Classify(err)
	}
	return datadir.Classify(interruptActionsIn(path))
}

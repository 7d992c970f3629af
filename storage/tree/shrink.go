package tree

import (
	"errors"
	"fmt"
	"os"
)

// Shrink compacts the file. It verifies the live rows, copies them to a new file, and renames that over the old one.
// Update waits for the whole call, but View waits only for the switch. Earlier views finish on the old file, which is
// closed after the last of them.
//
// A crash at any step leaves either the old or the new file intact. After an error before the rename, the tree keeps
// using the old file. If the final directory sync fails, the tree must be reopened.
func (t *Tree) Shrink() error { return t.shrink(nil) }

// shrink gives the file's free pages back to the file system. It copies the rows to a new file, renames that over the
// old one, and switches the tree to it. Updates wait meanwhile, but reads continue. progress may be nil.
func (t *Tree) shrink(progress func(done, total int64) error) error {
	t.writer.Lock()
	defer t.writer.Unlock()

	if t.failed != nil {
		return fmt.Errorf("shrink %s: %w", t.path, t.failed)
	}

	tempPath := t.path + shrinkSuffix
	newHandle, err := t.copyTo(t.View, tempPath, progress)
	if err != nil {
		return fmt.Errorf("shrink %s: %w", t.path, err)
	}
	if err := t.renameOverFile(newHandle, tempPath); err != nil {
		return fmt.Errorf("shrink %s: %w", t.path, err)
	}

	t.testHook("sync directory")
	// Without this sync, a power failure could restore the old file after later updates went to the new one.
	if err := syncDir(t.path); err != nil {
		t.failed = fmt.Errorf("the tree must be reopened: sync directory: %w", err)
	}

	oldHandle := t.swapHandle(newHandle)
	closeErr := t.closeAfterReaders(oldHandle)
	if err := errors.Join(t.failed, closeErr); err != nil {
		return fmt.Errorf("shrink %s: %w", t.path, err)
	}
	return nil
}

// renameOverFile replaces the tree's file with the copy at tempPath. If that fails, it closes and removes the copy.
func (t *Tree) renameOverFile(newHandle *handle, tempPath string) error {
	if info, err := os.Stat(t.path); err == nil { // keep any permissions that an operator has granted
		_ = newHandle.file.Chmod(info.Mode().Perm())
	}

	t.testHook("rename")
	if err := os.Rename(tempPath, t.path); err != nil {
		closeErr := newHandle.db.Close()
		removeErr := os.RemoveAll(tempPath)
		return errors.Join(err, closeErr, removeErr)
	}
	return nil
}

// swapHandle makes new transactions use newHandle, and returns the previous handle. The caller must hold t.writer.
func (t *Tree) swapHandle(newHandle *handle) *handle {
	t.testHook("swap")

	t.mu.Lock()
	oldHandle := t.handle
	t.handle = newHandle
	t.mu.Unlock()

	t.testHook("swapped")
	return oldHandle
}

// closeAfterReaders closes a replaced file. It does not wait for readers: a snapshot may take minutes, and would block
// every Update.
func (t *Tree) closeAfterReaders(old *handle) error {
	if old.db.Stats().OpenTxN == 0 {
		return old.db.Close()
	}

	// Close blocks until the open transactions end, so run it in the background.
	t.retired.Go(func() {
		if err := old.db.Close(); err != nil {
			t.opts.Log.Info("error closing the replaced tree file", "file", t.path, "err", err)
		}
	})
	return nil
}

// copyTo verifies the rows that view selects and writes them to a new file at tempPath, which it returns synced and
// open. On an error it removes the file. The caller must not hold t.mu.
func (t *Tree) copyTo(view Viewer, tempPath string, progress func(done, total int64) error) (*handle, error) {
	if err := os.RemoveAll(tempPath); err != nil {
		return nil, err
	}

	t.testHook("create")
	t.mu.RLock()
	pageSize := t.handle.pageSize
	t.mu.RUnlock()

	const create = true
	newHandle, err := openHandle(tempPath, pageSize, create, t.opts.Log)
	if err != nil {
		return nil, errors.Join(err, os.RemoveAll(tempPath))
	}

	dest := &Tree{
		path:    tempPath,
		tables:  t.tables,
		opts:    t.opts,
		handle:  newHandle,
		packing: defaultPacking(pageSize),
	}
	if err := t.copyAndSync(view, dest, progress); err != nil {
		return nil, errors.Join(err, newHandle.db.Close(), os.RemoveAll(tempPath))
	}
	return newHandle, nil
}

// copyAndSync writes the rows that view selects to the empty tree dest, and makes them durable.
func (t *Tree) copyAndSync(view Viewer, dest *Tree, progress func(done, total int64) error) error {
	dest.handle.db.NoSync = true // one sync at the end is enough
	err := view(func(snapshot *View) error {
		rowCopier := copier{tree: t, view: snapshot, dest: dest, progress: progress}
		return rowCopier.copy()
	})
	if err != nil {
		return err
	}

	t.testHook("sync")
	dest.handle.db.NoSync = false
	return dest.handle.file.Sync()
}

// VerifyRows returns a *CorruptError for the first corrupt page or row. It is cheaper than Check, because it neither
// decodes blocks nor compares groups. progress, which must not be nil, is called with byte counts after every 64 KiB,
// and its error ends the call.
func (t *Tree) VerifyRows(progress func(done, total int64) error) error {
	return t.View(func(v *View) error { return v.VerifyRows(progress) })
}

// VerifyRows reads every row in the view, and returns a *CorruptError for the first corrupt page or row. progress,
// which must not be nil, is called with byte counts after every 64 KiB, and its error ends the call.
func (v *View) VerifyRows(progress func(done, total int64) error) (err error) {
	if err := v.cur.seekFirst(); err != nil {
		return err
	}

	meter := verifyMeter{view: v, progress: progress}
	for {
		key, stored, ok := v.cur.row()
		if !ok {
			break
		}

		// A key that was repaired in memory passes the checksum, but is still corrupt in the file.
		_, _, intact := verifyValue(key, stored)
		if !intact || v.cur.position().page.keyWasCorrupt {
			return v.cur.currentRowChecksumError()
		}

		rowBytes := elementLen + len(key) + len(stored) // an element is bbolt's header for a row
		if err := meter.add(rowBytes); err != nil {
			return err
		}
		if err := v.cur.next(); err != nil {
			return err
		}
	}
	return nil
}

// verifyMeter counts the bytes that VerifyRows has read.
type verifyMeter struct {
	view           *View
	progress       func(done, total int64) error
	done, reported int64
}

// add counts a row of size bytes, and periodically releases the mapped pages and reports progress.
func (m *verifyMeter) add(size int) error {
	const (
		progressInterval = 64 << 10
		releaseInterval  = 16 << 20 // bounds the resident memory of the mapped pages
	)

	m.done += int64(size)
	progressDue := m.done/progressInterval != m.reported/progressInterval
	if !progressDue {
		return nil
	}

	releaseDue := m.done/releaseInterval != m.reported/releaseInterval
	if releaseDue {
		dropPages(m.view.src.data)
	}

	m.reported = m.done
	return m.progress(m.done, m.view.tx.Size())
}

// Viewer is Tree.View, or a function that calls it at a moment of its choice.
type Viewer = func(func(*View) error) error

// CopyFile writes a verified, compacted copy of the tree, and atomically renames it to path. view opens the read
// transaction to copy from. progress, unless nil, is called with byte counts, and its error ends the call.
func (t *Tree) CopyFile(view Viewer, path string, progress func(done, total int64) error) error {
	tempPath := path + newSuffix
	copied, err := t.copyTo(view, tempPath, progress)
	if err != nil {
		return fmt.Errorf("copy %s to %s: %w", t.path, path, err)
	}

	closeErr := copied.db.Close()
	err = install(tempPath, path, closeErr) // renames the file, or removes it if closeErr is set
	if err != nil {
		return fmt.Errorf("copy %s to %s: %w", t.path, path, err)
	}
	return nil
}

// Defrag compacts a file that is not open, as Shrink does, and returns its size in bytes before and after. progress,
// unless nil, is called periodically with the bytes of rows copied. A crash leaves either the old or the new file
// intact.
func Defrag(path string, opts Options, progress func(done, total int64)) (before, after int64, err error) {
	// Open would create a missing file.
	if _, err := os.Stat(path); err != nil {
		return 0, 0, err
	}

	tree, err := Open(path, opts)
	if err != nil {
		return 0, 0, err
	}

	before, _ = tree.Size()
	err = tree.shrink(func(done, total int64) error {
		if progress != nil {
			progress(done, total)
		}
		return nil
	})
	after, _ = tree.Size()

	return before, after, errors.Join(err, tree.Close())
}

package tree

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"sync"
	"syscall"
	"testing"
	"time"

	"go.etcd.io/bbolt"
	"golang.org/x/sys/unix"
)

// CopyRuns copies the file without its free pages. Unlike CopyFile, it keeps the sorted runs as they are.
func (t *Tree) CopyRuns(path string) error {
	h, err := openHandle(path, t.handle.pageSize, true, t.opts.Log)
	if err != nil {
		return err
	}
	return errors.Join(t.handle.db.View(func(from *bbolt.Tx) error {
		return h.db.Update(func(to *bbolt.Tx) error {
			b := to.Cursor().Bucket()
			b.FillPercent = 1
			return from.Cursor().Bucket().ForEach(b.Put)
		})
	}), h.db.Close())
}

// SetStep has f called before each step of Shrink.
func (t *Tree) SetStep(f func(name string)) { t.testHook = f }

// SetVersion makes the file one of another format version.
func (t *Tree) SetVersion(version byte) error {
	return t.Update(func(x *Tx) error {
		row := appendFormat(nil, t.tables)
		row[0] = version
		return x.putRaw(formatKey, row)
	})
}

// ReadTransactions returns how many read transactions have been started.
func (t *Tree) ReadTransactions() int { return t.handle.db.Stats().TxN }

// RunStats describes the sorted runs of a table.
type RunStats struct {
	Runs             int
	Rows, Tombstones int64
}

// RunStats returns zeros for a table that is not packed.
func (t *Tree) RunStats(table int) (s RunStats) {
	_ = t.View(func(v *View) error {
		p, err := v.packed(table)
		if p != nil {
			for _, r := range p.runs {
				s = RunStats{s.Runs + 1, s.Rows + r.rows, s.Tombstones + r.tombstones}
			}
		}
		return err
	})
	return s
}

// RowOffsets locates a stored row in the file. Its seal is the four bytes before Value.
type RowOffsets struct{ Key, Value, End int }

// FindRows locates the rows whose stored keys have a prefix.
func (t *Tree) FindRows(prefix string) (rows []RowOffsets, err error) {
	err = t.View(func(v *View) (err error) {
		for err = v.cur.seek([]byte(prefix)); err == nil; err = v.cur.next() {
			key, stored, _ := v.cur.row()
			if !bytes.HasPrefix(key, []byte(prefix)) {
				break
			}
			at := cap(v.src.data) - cap(key)
			rows = append(rows, RowOffsets{at, at + len(key) + checksumLen, at + len(key) + len(stored)})
		}
		return err
	})
	return rows, err
}

// EncodeRow returns a row as a block stores it.
func EncodeRow(key, value []byte) []byte { return appendEntry(nil, kindValue, key, value) }

// EncodeTombstone returns the copy that a tombstone carries.
func EncodeTombstone(key []byte) []byte { return appendEntry(nil, kindTombstone, key, nil) }

// BytesWritten returns the size of all pages that write transactions have allocated.
func (t *Tree) BytesWritten() int64 {
	stats := t.handle.db.Stats()
	return stats.TxStats.GetPageAlloc()
}

// FailNextMeta makes the next commit fail at its meta page. If the page is written first, bbolt takes the same path as after a failed
// fdatasync, for which it has no hook.
func (t *Tree) FailNextMeta(written bool) {
	hook := writeHook(t.handle.db)
	write := *hook
	*hook = func(b []byte, at int64) (n int, err error) {
		if at >= 2*int64(t.handle.pageSize) {
			return write(b, at)
		}
		if *hook = write; written {
			n, err = write(b, at)
		}
		return n, errors.Join(err, syscall.EIO)
	}
}

// SetSlowLoad applies to all trees until the test ends, so that must not be parallel. With 0, every page seems to be uncached.
func SetSlowLoad(t *testing.T, d time.Duration) {
	old := slowLoad
	slowLoad = d
	t.Cleanup(func() { slowLoad = old })
}

// ObserveAdvice calls f before each madvise until the test ends, which must not be parallel. f sees only the part of a read-ahead
// request that Linux honors by default.
func ObserveAdvice(t *testing.T, f func(mapped []byte, advice int)) {
	old := madvise
	madvise = func(mapped []byte, advice int) error {
		if advice == unix.MADV_WILLNEED {
			mapped = mapped[:min(len(mapped), 128<<10)]
		}
		f(mapped, advice)
		return old(mapped, advice)
	}
	t.Cleanup(func() { madvise = old })
}

// ReplaceWriteBack calls f instead of sync_file_range until the test ends, which must not be parallel.
func ReplaceWriteBack(t *testing.T, f func() error) {
	old := writeBack
	writeBack = func(*os.File) error { return f() }
	t.Cleanup(func() { writeBack = old })
}

// AfterEachWrite makes bbolt call f after each write of a page.
func (t *Tree) AfterEachWrite(f func()) {
	hook := writeHook(t.handle.db)
	write := *hook
	*hook = func(page []byte, offset int64) (int, error) {
		defer f()
		return write(page, offset)
	}
}

// BlocksReaders reports whether a read would have to wait for bbolt's lock.
func (t *Tree) BlocksReaders() bool {
	lock := privateField[sync.Mutex](t.handle.db, "metalock")
	if !lock.TryLock() {
		return true
	}
	lock.Unlock()
	return false
}

// Copy writes the last committed state of the file to w, page by page and unverified. Open verifies the structure of
// the result; use CopyFile to verify the rows too. Update may run concurrently, but the file grows until Copy returns.
func (t *Tree) Copy(w io.Writer) error {
	const writable = false
	tx, err := t.begin(writable)
	if err != nil {
		return err
	}
	defer func() { _ = tx.Rollback() }()

	if _, err := tx.WriteTo(w); err != nil {
		return fmt.Errorf("copy %s: %w", t.path, err)
	}
	return nil
}

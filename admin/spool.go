package admin

import (
	"errors"
	"io"
	"os"
	"sync"

	"qserver/storage"
	"qserver/storage/folder"
)

const (
	spoolRewind   = 4 << 20   // from this size on, the file is emptied whenever the reader has caught up
	spoolUnsynced = 256 << 20 // no fsync below this size: such a spool is usually gone before it reaches the disk
	spoolReserve  = 1 << 30   // free space left to the store, or a tenth of a smaller disk
)

var errSpoolFull = errors.New("the server's disk is too full to buffer the backup for a reader this slow")

// spool is a pipe whose writer never waits for the reader. Unread bytes are kept in an unlinked file, which no crash
// can leave behind.
//
// Calls of Write and finish must not overlap, and only one goroutine may call Read. Each method takes spool.mu itself,
// and does its file I/O without that lock: the reader only touches bytes that the writer has completed.
type spool struct {
	dir   string
	file  *os.File
	space func(dir string) (free, total int64, err error)

	mu            sync.Mutex // guards what follows
	changed       sync.Cond
	written, read int64 // offsets in file
	finalErr      error // returned once everything is read
}

// newSpool creates a spool under the data directory, or in the temporary directory if that is missing. It supports one
// writer and one reader. The caller must close its file.
func newSpool(data string) (*spool, error) {
	s := &spool{dir: folder.OutgoingPath(data), space: folder.Space}
	if _, err := os.Stat(data); errors.Is(err, os.ErrNotExist) { // the server may lack the permission to recreate it
		s.dir = os.TempDir()
	}
	s.changed.L = &s.mu
	err := os.MkdirAll(s.dir, 0o700)
	if err == nil {
		s.file, err = os.CreateTemp(s.dir, "backup-*")
	}
	if err != nil {
		return nil, err
	}
	if err := os.Remove(s.file.Name()); err != nil {
		return nil, errors.Join(err, s.file.Close())
	}
	return s, nil
}

// Write appends all of p to the spool's file, or nothing, and wakes the reader. It never waits for a slow reader, but
// returns errSpoolFull if the unread data threatens to fill the disk.
func (s *spool) Write(p []byte) (int, error) {
	// Once the reader has caught up with a long file, start again at its beginning.
	s.mu.Lock()
	rewind := s.read == s.written && s.written >= spoolRewind
	if rewind {
		s.read, s.written = 0, 0
	}
	offset := s.written
	s.mu.Unlock()

	if rewind {
		if err := s.file.Truncate(0); err != nil {
			return 0, err
		}
	}

	// A file this large means that the reader lags. It must not take the disk space that the store needs.
	end := offset + int64(len(p))
	if end > 2*spoolRewind {
		free, total, err := s.space(s.dir)
		lowOnSpace := err == nil && free < min(spoolReserve, total/10)
		if lowOnSpace {
			return 0, errSpoolFull
		}
	}

	if _, err := s.file.WriteAt(p, offset); err != nil {
		return 0, err
	}

	// Sync a large spool whenever it passes a multiple of SyncEvery. More unsynced data would delay the log's fsyncs.
	passesMultiple := end/storage.SyncEvery != offset/storage.SyncEvery
	if end > spoolUnsynced && passesMultiple {
		if err := s.file.Sync(); err != nil {
			return 0, err
		}
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	s.written = end
	s.changed.Signal()
	return len(p), nil
}

// finish makes Read return err, or io.EOF for nil, after the remaining bytes.
func (s *spool) finish(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.finalErr = err
	if err == nil {
		s.finalErr = io.EOF
	}
	s.changed.Signal()
}

// Read blocks until there are unread bytes or finish has been called.
func (s *spool) Read(p []byte) (int, error) {
	s.mu.Lock()
	for s.read == s.written && s.finalErr == nil {
		s.changed.Wait()
	}
	at := s.read
	unread := s.written - s.read
	end := s.finalErr
	s.mu.Unlock()
	if unread == 0 {
		return 0, end
	}
	n, err := s.file.ReadAt(p[:min(int64(len(p)), unread)], at)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.read += int64(n)
	return n, err
}

package admin

import (
	"errors"
	"io"
	"os"
	"sync"
	"syscall"

	"qserver/internal/fspath"
	"qserver/storage"
	"qserver/storage/datadir"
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
func newSpool(dataDir string) (*spool, error) {
	buffer := &spool{dir: datadir.OutgoingPath(dataDir), space: datadir.Space}
	buffer.changed.L = &buffer.mu

	_, err := os.Stat(dataDir)
	if errors.Is(err, os.ErrNotExist) {
		buffer.dir = os.TempDir() // the server may lack the permission to recreate dataDir
	}
	if err := fspath.MkdirAll(buffer.dir, 0o700); err != nil {
		return nil, err
	}

	buffer.file, err = os.CreateTemp(buffer.dir, "backup-*")
	if err != nil {
		return nil, err
	}

	// Unlink the open file, so that a crash cannot leave it behind.
	if err := os.Remove(buffer.file.Name()); err != nil {
		return nil, errors.Join(err, buffer.file.Close())
	}
	return buffer, nil
}

// Write appends all of data to the spool's file, or nothing, and wakes the reader. It never waits for a slow reader,
// but returns errSpoolFull if the unread data threatens to fill the disk.
func (s *spool) Write(data []byte) (int, error) {
	offset, rewound := s.rewindIfDrained()
	if rewound {
		if err := s.file.Truncate(0); err != nil {
			return 0, err
		}
	}

	end := offset + int64(len(data))
	if s.threatensDisk(end) {
		return 0, errSpoolFull
	}

	if _, err := s.file.WriteAt(data, offset); err != nil {
		return 0, err
	}
	if spoolSyncDue(offset, end) {
		if err := s.file.Sync(); err != nil {
			return 0, err
		}
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	s.written = end
	s.changed.Signal()
	return len(data), nil
}

// rewindIfDrained starts again at the beginning of a long file once the reader has caught up, and returns the offset of
// the next write.
func (s *spool) rewindIfDrained() (offset int64, rewound bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	drained := s.read == s.written
	if !drained || s.written < spoolRewind {
		return s.written, false
	}

	s.read = 0
	s.written = 0
	return 0, true
}

// threatensDisk reports whether a file of this size would take disk space that the store needs.
func (s *spool) threatensDisk(size int64) bool {
	if size <= 2*spoolRewind { // the reader keeps up
		return false
	}

	free, total, err := s.space(s.dir)
	if err != nil {
		return false
	}

	reservedForStore := min(spoolReserve, total/10)
	return free < reservedForStore
}

// spoolSyncDue reports whether a write from offset to end takes a large spool past a multiple of SyncEvery. More
// unsynced data would delay the log's fsyncs.
func spoolSyncDue(offset, end int64) bool {
	passesMultiple := end/storage.SyncEvery != offset/storage.SyncEvery
	return end > spoolUnsynced && passesMultiple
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

// Read copies unread bytes into buf. It blocks until there are some, or finish has been called.
func (s *spool) Read(buf []byte) (int, error) {
	s.mu.Lock()
	for s.read == s.written && s.finalErr == nil {
		s.changed.Wait()
	}
	offset := s.read
	unread := s.written - s.read
	finalErr := s.finalErr
	s.mu.Unlock()

	if unread == 0 {
		return 0, finalErr
	}

	// The writer has completed these bytes, so reading them needs no lock.
	size := min(int64(len(buf)), unread)
	bytesRead, err := s.readAt(buf[:size], offset)

	s.mu.Lock()
	defer s.mu.Unlock()
	s.read += int64(bytesRead)
	return bytesRead, err
}

// readAt reads from the file, and retries after an I/O error. A client cannot be told of one, because the bytes that it
// has received may end in the middle of a frame.
func (s *spool) readAt(buf []byte, offset int64) (int, error) {
	const attempts = 3

	bytesRead, err := s.file.ReadAt(buf, offset)
	for attempt := 1; attempt < attempts && errors.Is(err, syscall.EIO); attempt++ {
		bytesRead, err = s.file.ReadAt(buf, offset)
	}
	return bytesRead, err
}

// drained reports whether Read has returned everything that was written.
func (s *spool) drained() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.read == s.written
}

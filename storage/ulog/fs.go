package ulog

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"syscall"

	"qserver/internal/fspath"
	"qserver/internal/fsync"
)

// FS is the file system interface that the log uses. OS is the real implementation, and e2e/support/faultfs is
// an in-memory one that injects faults. Names are full paths. The methods must be safe for concurrent use.
type FS interface {
	MkdirAll(dir string) error                    // MkdirAll creates dir with mode 0700, unless it exists.
	OpenFile(name string, flag int) (File, error) // OpenFile takes the flags of package os; new files get mode 0600.
	ReadDir(dir string) ([]string, error)         // ReadDir returns base names, sorted.
	Rename(from, to string) error                 // Rename replaces to if it exists.
	Remove(name string) error
	SyncDir(dir string) error // SyncDir makes the directory's entries durable.
}

// File is an open file of an FS. Reads may run concurrently with writes and with each other.
type File interface {
	io.ReaderAt
	io.WriterAt
	io.Closer
	Size() (int64, error)
	// Allocate reserves blocks up to size bytes and makes the file at least that long; the new bytes read as zero.
	// A full disk is an error here (ENOSPC) and not at a later write, except on a copy-on-write file system, where
	// overwriting takes new blocks.
	Allocate(size int64) error
	// Sync makes the file's bytes and length durable (fdatasync).
	Sync() error
}

// OS is the file system of the operating system.
type OS struct{}

// MkdirAll creates dir and any missing parents, and syncs the new directory entries.
func (OS) MkdirAll(dir string) error {
	// Collect the parent of each directory that may be missing. Without an fsync, a power cut can lose its new entry.
	var parents []string
	for path := filepath.Clean(dir); path != filepath.Dir(path); path = filepath.Dir(path) {
		if _, err := os.Stat(path); err == nil {
			break
		}
		parents = append(parents, filepath.Dir(path))
	}

	if err := fspath.MkdirAll(dir, 0o700); err != nil {
		return err
	}

	for _, parent := range parents {
		// A parent that is writable but not readable cannot be opened for fsync.
		err := OS{}.SyncDir(parent)
		if err != nil && !errors.Is(err, os.ErrPermission) {
			return err
		}
	}
	return nil
}

// OpenFile opens a file, or creates it with os.O_CREATE. It does not follow a symbolic link, which could lead out of
// the data directory.
func (OS) OpenFile(name string, flag int) (File, error) {
	file, err := os.OpenFile(name, flag|syscall.O_NOFOLLOW, 0o600)
	if err != nil {
		return nil, err
	}
	return osFile{File: file}, nil
}

// ReadDir returns the base names in dir, sorted.
func (OS) ReadDir(dir string) ([]string, error) {
	entries, err := os.ReadDir(dir) // after an error, these are the entries that were read before it

	names := make([]string, len(entries))
	for i, entry := range entries {
		names[i] = entry.Name()
	}
	return names, err
}

// Rename moves a file over another.
func (OS) Rename(from, to string) error { return os.Rename(from, to) }

// Remove removes a file.
func (OS) Remove(name string) error { return os.Remove(name) }

// SyncDir fsyncs a directory, which makes the creation, renaming and removal of its files durable.
func (OS) SyncDir(dir string) error {
	dirFile, err := os.Open(filepath.Clean(dir))
	if err != nil {
		return err
	}
	defer dirFile.Close()

	return fsync.File(dirFile)
}

type osFile struct{ *os.File }

func (f osFile) Size() (int64, error) {
	info, err := f.Stat()
	if err != nil {
		return 0, err
	}
	return info.Size(), nil
}

// extend makes the file at least size bytes long. It writes zeros, because a hole would reserve no blocks.
func (f osFile) extend(size int64) error {
	oldSize, err := f.Size()
	if err != nil {
		return err
	}
	if oldSize >= size {
		return nil
	}

	// Callers retry while the disk is full, and each attempt would briefly take the last free blocks from other writers.
	if f.lacksSpace(size - oldSize) {
		return &os.PathError{Op: "allocate", Path: f.Name(), Err: syscall.ENOSPC}
	}

	const maxWriteBytes = 256 << 10
	zeros := make([]byte, min(size-oldSize, maxWriteBytes))
	for offset := oldSize; offset < size; offset += int64(len(zeros)) {
		count := min(int64(len(zeros)), size-offset)
		if _, err := f.WriteAt(zeros[:count], offset); err != nil {
			return errors.Join(err, f.Truncate(oldSize))
		}
	}

	// A network file system may report a full disk only now.
	if err := f.Sync(); err != nil {
		return errors.Join(err, f.Truncate(oldSize))
	}
	return nil
}

// lacksSpace reports whether the file system is known to have fewer than size bytes for this process.
func (f osFile) lacksSpace(size int64) bool {
	var stats syscall.Statfs_t
	err := syscall.Fstatfs(int(f.Fd()), &stats)
	if err != nil || stats.Blocks == 0 {
		return false // the free space is unknown
	}

	freeBlocks := uint64(stats.Bavail)
	if os.Geteuid() == 0 {
		freeBlocks = stats.Bfree // root may also use the reserved blocks
	}

	freeBytes := freeBlocks * uint64(stats.Bsize)
	return freeBytes < uint64(size)
}

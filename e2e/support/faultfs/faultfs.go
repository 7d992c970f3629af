package faultfs

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sort"
	"sync"
	"syscall"

	"qserver/storage/ulog"
)

// Kind says what an operation does.
type Kind string

// The kinds of operations.
const (
	MkdirAll Kind = "mkdir"
	Open     Kind = "open"
	Create   Kind = "create" // an Open that makes the file
	ReadDir  Kind = "readdir"
	Rename   Kind = "rename"
	Remove   Kind = "remove"
	SyncDir  Kind = "syncdir"
	Read     Kind = "read"
	Write    Kind = "write"
	Size     Kind = "size"
	Truncate Kind = "truncate"
	Allocate Kind = "allocate"
	Sync     Kind = "sync"
	Close    Kind = "close"
)

// Op describes a requested operation, whether or not it succeeded.
type Op struct {
	N      int // its number, from 0
	Kind   Kind
	Name   string // the path with which the file was opened, or the directory
	To     string // new name of a Rename
	Offset int64  // of a Read or Write
	Len    int64  // bytes to read or write, or the size for Allocate
}

// String formats the operation as one line.
func (o Op) String() string {
	return fmt.Sprintf("%d %s %s %s offset %d len %d", o.N, o.Kind, o.Name, o.To, o.Offset, o.Len)
}

// FS is the file system. It is safe for concurrent use.
type FS struct {
	mu     sync.Mutex // guards what follows
	disk   *disk
	start  *disk // the disk before the first operation
	steps  []step
	ops    []Op
	inject func(Op) error
	space  int64 // limit on the total size of all files, in bytes; negative for no limit
}

var _ ulog.FS = (*FS)(nil)

// New returns an empty file system.
func New() *FS { return newFromDisk(newDisk()) }

// newFromDisk returns a file system without a space limit that starts from the given disk, which must be fully durable.
func newFromDisk(initial *disk) *FS { return &FS{disk: initial, start: initial.clone(), space: -1} }

// Inject arranges for fn to be called before each later operation. If fn returns an error, the operation fails with
// it. A failed write stores nothing, unless [Short] wraps the error. fn runs with the FS locked, so it must not call
// the FS. A nil fn stops the injection.
func (f *FS) Inject(fn func(Op) error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.inject = fn
}

// Nth returns a function for Inject that makes the operation with the number n fail with err.
func Nth(n int, err error) func(Op) error {
	return func(op Op) error {
		if op.N == n {
			return err
		}
		return nil
	}
}

// Short wraps an error for a Write: half of the bytes are written before it fails.
func Short(err error) error { return &short{error: err} }

type short struct{ error }

func (s *short) Unwrap() error { return s.error }

// SetSpace limits the total size of all files. An operation that would exceed the limit fails with ENOSPC. A negative
// number removes the limit.
func (f *FS) SetSpace(bytes int64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.space = bytes
}

// Ops returns the operations so far.
func (f *FS) Ops() []Op {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clip(f.ops) // so that a caller's append cannot overwrite later operations
}

// Len returns the number of operations so far, which is the number of the next one.
func (f *FS) Len() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.ops)
}

// ReadFile returns a file's bytes, including unsynced writes. It is not recorded as an operation.
func (f *FS) ReadFile(name string) ([]byte, error) {
	f.mu.Lock()
	defer f.mu.Unlock()

	node := f.disk.names[filepath.Clean(name)]
	if node == nil {
		return nil, pathError("read", name, fs.ErrNotExist)
	}
	return node.content(), nil
}

// HasFile reports whether the directory contains a file. It is not recorded as an operation.
func (f *FS) HasFile(dir string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()

	for name := range f.disk.names {
		if filepath.Dir(name) == filepath.Clean(dir) {
			return true
		}
	}
	return false
}

// WriteFile adds a durable file to the initial state. It is not recorded; call it before the first operation.
func (f *FS) WriteFile(name string, data []byte) {
	f.mu.Lock()
	defer f.mu.Unlock()

	for _, state := range []*disk{f.disk, f.start} {
		state.put(filepath.Clean(name), data)
	}
}

// Clone returns an independent file system that holds what a reader sees now, all of it durable.
func (f *FS) Clone() *FS {
	f.mu.Lock()
	defer f.mu.Unlock()

	cloned := newDisk()
	for name, node := range f.disk.names {
		cloned.put(name, node.content())
	}
	return newFromDisk(cloned)
}

func pathError(op, name string, err error) error { return &os.PathError{Op: op, Path: name, Err: err} }

// recordAndCheck numbers and records an operation, and returns the injected error, if any. The caller must hold f.mu.
func (f *FS) recordAndCheck(op Op) error {
	op.N = len(f.ops)
	f.ops = append(f.ops, op)

	if f.inject == nil {
		return nil
	}
	if err := f.inject(op); err != nil {
		return &os.PathError{Op: string(op.Kind), Path: op.Name, Err: err}
	}
	return nil
}

// applyStep changes the disk for the operation that was recorded last, and keeps the step for Replay. The caller must
// hold f.mu.
func (f *FS) applyStep(s step) {
	s.op = len(f.ops) - 1
	f.steps = append(f.steps, s)
	f.disk.apply(s)
}

// MkdirAll only records the operation, because every directory exists implicitly.
func (f *FS) MkdirAll(dir string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.recordAndCheck(Op{Kind: MkdirAll, Name: dir})
}

// OpenFile opens a file. It ignores all flags but O_CREATE, O_EXCL and O_TRUNC.
func (f *FS) OpenFile(name string, flag int) (ulog.File, error) {
	f.mu.Lock()
	defer f.mu.Unlock()

	name = filepath.Clean(name)
	node := f.disk.names[name]
	kind := Open
	if node == nil && flag&os.O_CREATE != 0 {
		kind = Create
	}

	// Record the operation, and fail if the test has injected an error for it.
	if err := f.recordAndCheck(Op{Kind: kind, Name: name}); err != nil {
		return nil, err
	}

	const createExclusive = os.O_CREATE | os.O_EXCL
	switch {
	case node == nil && kind == Open:
		return nil, pathError("open", name, fs.ErrNotExist)
	case node != nil && flag&createExclusive == createExclusive:
		return nil, pathError("open", name, fs.ErrExist)
	case node == nil:
		f.applyStep(step{kind: Create, name: name})
		node = f.disk.names[name]
	case flag&os.O_TRUNC != 0:
		f.applyStep(step{kind: Truncate, inode: node.id})
	}

	return &file{fs: f, name: name, inode: node}, nil
}

// ReadDir returns the sorted names of the files in a directory.
func (f *FS) ReadDir(dir string) ([]string, error) {
	f.mu.Lock()
	defer f.mu.Unlock()

	if err := f.recordAndCheck(Op{Kind: ReadDir, Name: dir}); err != nil {
		return nil, err
	}

	var names []string
	for name := range f.disk.names {
		if filepath.Dir(name) == filepath.Clean(dir) {
			names = append(names, filepath.Base(name))
		}
	}

	sort.Strings(names)
	return names, nil
}

// Rename moves a file, replacing any file at the destination.
func (f *FS) Rename(from, to string) error {
	f.mu.Lock()
	defer f.mu.Unlock()

	from = filepath.Clean(from)
	to = filepath.Clean(to)
	if err := f.recordAndCheck(Op{Kind: Rename, Name: from, To: to}); err != nil {
		return err
	}

	node := f.disk.names[from]
	if node == nil {
		return pathError("rename", from, fs.ErrNotExist)
	}

	f.applyStep(step{kind: Rename, name: from, to: to, inode: node.id})
	return nil
}

// Remove unlinks a file. Its open handles keep working.
func (f *FS) Remove(name string) error {
	f.mu.Lock()
	defer f.mu.Unlock()

	name = filepath.Clean(name)
	if err := f.recordAndCheck(Op{Kind: Remove, Name: name}); err != nil {
		return err
	}

	if f.disk.names[name] == nil {
		return pathError("remove", name, fs.ErrNotExist)
	}

	f.applyStep(step{kind: Remove, name: name})
	return nil
}

// SyncDir makes a directory's entries durable.
func (f *FS) SyncDir(dir string) error {
	f.mu.Lock()
	defer f.mu.Unlock()

	if err := f.recordAndCheck(Op{Kind: SyncDir, Name: dir}); err != nil {
		return err
	}

	f.applyStep(step{kind: SyncDir, name: filepath.Clean(dir)})
	return nil
}

// file is an open file.
type file struct {
	fs     *FS
	name   string
	inode  *inode
	closed bool
}

// recordAndCheck records an operation on this file. It fails if the test injects an error or the file is closed. The
// caller must hold h.fs.mu.
func (h *file) recordAndCheck(op Op) error {
	op.Name = h.name
	if err := h.fs.recordAndCheck(op); err != nil {
		return err
	}

	if h.closed {
		return pathError(string(op.Kind), h.name, os.ErrClosed)
	}
	return nil
}

// ReadAt implements io.ReaderAt. It sees unsynced writes, and fails if the test injects an error.
func (h *file) ReadAt(p []byte, off int64) (int, error) {
	h.fs.mu.Lock()
	defer h.fs.mu.Unlock()

	if err := h.recordAndCheck(Op{Kind: Read, Offset: off, Len: int64(len(p))}); err != nil {
		return 0, err
	}
	if off >= h.inode.size {
		return 0, io.EOF
	}

	// A file can be longer than its stored data, as after Allocate. The rest reads as zeros.
	remaining := h.inode.size - off
	count := int(min(int64(len(p)), remaining))
	start := min(off, int64(len(h.inode.data)))
	copied := copy(p, h.inode.data[start:])
	clear(p[copied:count])

	if count < len(p) {
		return count, io.EOF
	}
	return count, nil
}

// WriteAt implements io.WriterAt, with simulated faults. At the limit of SetSpace, it writes what fits and returns
// ENOSPC. With an injected error, it writes nothing, or half of p if [Short] wraps that error.
func (h *file) WriteAt(p []byte, off int64) (int, error) {
	h.fs.mu.Lock()
	defer h.fs.mu.Unlock()

	count, err := h.beginWrite(off, int64(len(p)))
	if count > 0 {
		data := append([]byte(nil), p[:count]...)
		h.fs.applyStep(step{kind: Write, inode: h.inode.id, offset: off, data: data})
	}
	return int(count), err
}

// beginWrite records a write of size bytes, and checks it for an injected error and a full disk. It returns how many of
// the bytes to store, even beside an error. The caller must hold h.fs.mu.
func (h *file) beginWrite(off, size int64) (int64, error) {
	err := h.recordAndCheck(Op{Kind: Write, Offset: off, Len: size})
	if _, isShort := errors.AsType[*short](err); isShort {
		return size / 2, err
	}
	if err != nil {
		return 0, err
	}

	if maxSize := h.fs.maxSize(h.inode); off+size > maxSize {
		fitting := max(0, min(size, maxSize-off))
		return fitting, pathError("write", h.name, syscall.ENOSPC)
	}
	return size, nil
}

// maxSize returns the size to which node may grow under the limit of SetSpace. The caller must hold f.mu.
func (f *FS) maxSize(node *inode) int64 {
	if f.space < 0 {
		const unlimited = 1 << 62
		return unlimited
	}

	available := f.space
	for _, other := range f.disk.names {
		if other != node {
			available -= other.size
		}
	}

	return max(available, node.size)
}

// Size returns the file's length, unless the file is closed or the test injects an error.
func (h *file) Size() (int64, error) {
	h.fs.mu.Lock()
	defer h.fs.mu.Unlock()

	if err := h.recordAndCheck(Op{Kind: Size}); err != nil {
		return 0, err
	}
	return h.inode.size, nil
}

// Allocate extends the file with zeros to size, if it is shorter. Beyond the limit of SetSpace, it fails with ENOSPC.
func (h *file) Allocate(size int64) error {
	h.fs.mu.Lock()
	defer h.fs.mu.Unlock()

	if err := h.recordAndCheck(Op{Kind: Allocate, Len: size}); err != nil {
		return err
	}
	if size > h.fs.maxSize(h.inode) {
		return pathError("allocate", h.name, syscall.ENOSPC)
	}

	if size > h.inode.size {
		h.fs.applyStep(step{kind: Truncate, inode: h.inode.id, offset: size})
	}
	return nil
}

// Sync makes the file's changes durable. A Sync that fails with an injected error is applied to the disk too, because a
// crash may then lose those changes even after a later Sync.
func (h *file) Sync() error {
	h.fs.mu.Lock()
	defer h.fs.mu.Unlock()

	err := h.recordAndCheck(Op{Kind: Sync})
	if errors.Is(err, os.ErrClosed) {
		return err
	}

	h.fs.applyStep(step{kind: Sync, inode: h.inode.id, failed: err != nil})
	return err
}

// Close closes the file, even if it returns an injected error.
func (h *file) Close() error {
	h.fs.mu.Lock()
	defer h.fs.mu.Unlock()

	err := h.recordAndCheck(Op{Kind: Close})
	h.closed = true
	return err
}

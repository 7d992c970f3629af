package offline

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"syscall"
	"time"

	"qserver/storage/ulog"
)

const (
	rescueBlock   = 4096    // the unit in which a disk fails
	maxFolio      = 2 << 20 // the largest unit in which the page cache reads, and fails
	readAttempts  = 4
	maxLostBlocks = 256 // per file; a disk that has lost more needs a recovery tool
)

// retryPause is the wait before a block is read again. It doubles with each attempt. Only tests change it.
var retryPause = 50 * time.Millisecond

// errDiskFailing is wrapped, together with syscall.EIO, by the error for a read that a repair must not skip.
var errDiskFailing = errors.New("the disk is failing")

// rescueFS reads files from a disk that has bad blocks. It retries a failed read, and returns zeros for a block that
// stays unreadable while the disk still works. Its user must report such blocks, and replace their files. It is used by
// a single goroutine.
type rescueFS struct {
	ulog.FS
	lost     map[string][]int64      // by path: the offsets of the unreadable blocks, in ascending order
	failed   map[region]bool         // where the read of a block has failed at least once
	progress func(done, total int64) // of readAll; may be nil
}

// A region is an aligned range of maxFolio bytes in a file. One bad block can make the page cache fail for all of it.
type region struct {
	path  string
	start int64
}

func newRescueFS(disk ulog.FS) *rescueFS {
	return &rescueFS{FS: disk, lost: make(map[string][]int64), failed: make(map[region]bool)}
}

// OpenFile opens a file whose reads are retried.
func (r *rescueFS) OpenFile(name string, flag int) (ulog.File, error) {
	file, err := r.FS.OpenFile(name, flag)
	if err != nil {
		return nil, err
	}
	return &rescueFile{File: file, disk: r, path: name, rescued: make(map[int64][]byte)}, nil
}

// describeLoss returns a line about the unreadable blocks of the file at path, which must have some.
func (r *rescueFS) describeLoss(path string) string {
	offsets := r.lost[path]
	return fmt.Sprintf("%d bytes of %s that the disk cannot read, starting at offset %d",
		len(offsets)*rescueBlock, path, offsets[0])
}

// readAll writes the file at path to w.
func (r *rescueFS) readAll(path string, w io.Writer) error {
	file, err := r.OpenFile(path, os.O_RDONLY)
	if err != nil {
		return err
	}

	const bytesPerReport = 16 << 20
	size, err := file.Size()
	for done := int64(0); err == nil && done < size; done += bytesPerReport {
		if r.progress != nil && done > 0 {
			r.progress(done, size)
		}
		_, err = io.Copy(w, io.NewSectionReader(file, done, min(bytesPerReport, size-done)))
	}
	return errors.Join(err, file.Close())
}

// copyFile writes a synced copy of the file at path to the new file dest.
func (r *rescueFS) copyFile(path, dest string) error {
	file, err := r.FS.OpenFile(dest, os.O_RDWR|os.O_CREATE|os.O_TRUNC)
	if err != nil {
		return err
	}

	err = r.readAll(path, io.NewOffsetWriter(file, 0))
	if err == nil {
		err = file.Sync()
	}
	return errors.Join(err, file.Close())
}

// rescueFile is an open file of a rescueFS.
type rescueFile struct {
	ulog.File
	disk    *rescueFS
	path    string
	rescued map[int64][]byte // by offset: the latest results of readPastCache
}

// HasLostBlocks tells package ulog that zeros in this file need not come from an interrupted write.
func (f *rescueFile) HasLostBlocks() bool { return len(f.disk.lost[f.path]) > 0 }

// ReadAt reads buf at once if it can, and otherwise block by block.
func (f *rescueFile) ReadAt(buf []byte, offset int64) (int, error) {
	// A block stays lost even if the disk reads it later, because all passes of a repair must see the same data.
	if len(f.disk.lost[f.path]) == 0 {
		count, err := f.File.ReadAt(buf, offset)
		if !errors.Is(err, syscall.EIO) {
			return count, err
		}
	}

	for done := 0; done < len(buf); {
		at := offset + int64(done)
		length := min(len(buf)-done, int(rescueBlock-at%rescueBlock))
		count, err := f.readAndSearch(buf[done:][:length], at)
		done += count
		if err != nil {
			return done, err
		}
	}
	return len(buf), nil
}

func (f *rescueFile) regionAt(offset int64) region {
	return region{path: f.path, start: offset - offset%maxFolio}
}

// readAndSearch is like readInBlock, but after the first failure in a region, it looks for all bad blocks there. Even
// one that the repair does not need must get its file replaced, because the server reads through the page cache.
func (f *rescueFile) readAndSearch(buf []byte, offset int64) (int, error) {
	around := f.regionAt(offset)
	failedBefore := f.disk.failed[around]
	count, err := f.readInBlock(buf, offset)

	isFirstFailure := !failedBefore && f.disk.failed[around]
	if isFirstFailure && (err == nil || err == io.EOF) {
		if _, err := f.ReadAt(make([]byte, maxFolio), around.start); err != nil && err != io.EOF {
			return 0, err
		}
	}
	return count, err
}

// readInBlock reads buf, which lies within one block, or fills it with zeros if that block is lost.
func (f *rescueFile) readInBlock(buf []byte, offset int64) (int, error) {
	block := offset - offset%rescueBlock
	lost := f.disk.lost[f.path]

	if index, known := slices.BinarySearch(lost, block); !known {
		count, isLost, err := f.retryRead(buf, offset)
		if !isLost {
			return count, err
		}
		if len(lost) == maxLostBlocks {
			return 0, fmt.Errorf("%w: over %d blocks of a file are unreadable: %w", errDiskFailing, maxLostBlocks, err)
		}
		f.disk.lost[f.path] = slices.Insert(lost, index, block)
	}

	size, err := f.Size()
	if err != nil {
		return 0, err
	}
	clear(buf)
	if rest := size - offset; rest < int64(len(buf)) {
		return int(max(rest, 0)), io.EOF
	}
	return len(buf), nil
}

// retryRead reads buf until that succeeds or the attempts are used up. isLost means that the fault is in this block
// alone: the disk has read the file's first block both before and after the last attempt. The first block itself is
// thus never lost.
func (f *rescueFile) retryRead(buf []byte, offset int64) (count int, isLost bool, err error) {
	workedBefore, worksNow := false, false
	for attempt := range readAttempts {
		if attempt > 0 {
			time.Sleep(retryPause << (attempt - 1))
		}

		count, err = f.readOnce(buf, offset)
		if !errors.Is(err, syscall.EIO) {
			return count, false, err
		}
		f.disk.failed[f.regionAt(offset)] = true
		workedBefore, worksNow = worksNow, f.readsFirstBlock()
	}

	if offset >= rescueBlock && workedBefore && worksNow {
		return 0, true, err
	}
	return 0, false, fmt.Errorf("%w: not even the start of the file can be read: %w", errDiskFailing, err)
}

// readOnce reads buf, which lies within one block. In a region that has failed, it first bypasses the page cache. It
// falls back on the cache, which may have the only readable copy, and which not every file system can bypass.
func (f *rescueFile) readOnce(buf []byte, offset int64) (int, error) {
	if f.disk.failed[f.regionAt(offset)] {
		if block, err := f.readPastCache(offset - offset%rescueBlock); err == nil {
			return bytes.NewReader(block).ReadAt(buf, offset%rescueBlock)
		}
	}
	return f.File.ReadAt(buf, offset)
}

// readPastCache returns the block at start. It keeps a copy in place of the page cache's, because the log's repair
// reads each block many times. A repair never overwrites what it has read, so the copy stays valid.
func (f *rescueFile) readPastCache(start int64) ([]byte, error) {
	if block, ok := f.rescued[start]; ok {
		return block, nil
	}

	block, err := readDirect(f.File, start)
	if err != nil {
		return nil, err
	}

	if len(f.rescued)*rescueBlock >= 2*maxFolio {
		clear(f.rescued)
	}
	f.rescued[start] = block
	return block, nil
}

// readsFirstBlock reports whether the disk, and not merely the page cache, delivers the start of the file.
func (f *rescueFile) readsFirstBlock() bool {
	if _, err := readDirect(f.File, 0); err == nil {
		return true
	}

	if osFile, ok := f.File.(interface{ Fd() uintptr }); ok {
		dropFromPageCache(osFile.Fd())
	}

	_, err := f.File.ReadAt(make([]byte, 1), 0)
	return err == nil
}

// retryAfterIOError runs step again if it fails with an I/O error that may have passed. It is for steps that read the
// mapped tree, where a single read cannot be repeated. A step that writes must write and fsync everything again.
func retryAfterIOError(step func() error) error {
	for attempt := 1; ; attempt++ {
		err := step()
		mayPass := errors.Is(err, syscall.EIO) && !errors.Is(err, errDiskFailing)
		if !mayPass || attempt == readAttempts {
			return err
		}
		time.Sleep(retryPause)
	}
}

package joblog

import (
	"bytes"
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"slices"

	"github.com/klauspost/compress/zstd"
)

// compressBefore compresses the closed files with numbers below number. Like all methods of writer, it runs on the
// writer goroutine and needs no lock.
func (w *writer) compressBefore(number int64) error {
	for i, logFile := range w.closed {
		if logFile.compressed || logFile.number >= number {
			continue
		}

		if err := w.rewrite(i, logFile.from); err != nil {
			return err
		}
	}

	return nil
}

// rewrite replaces a closed file with a compressed one that lacks the entries before cutoff, in Unix ns. At each step, one of the two
// is complete. The period in the name does not change, so that a running search finds the file.
func (w *writer) rewrite(i int, cutoff int64) error {
	old := w.closed[i]
	copyKeptEntries := func(out io.Writer) error { return w.copyEntries(out, old, cutoff) }
	size, err := w.writeCompressed(old, copyKeptEntries)
	if err != nil {
		return err
	}

	if !old.compressed { // otherwise the new file has the same name, and has replaced it
		if err := w.remove(old.name()); err != nil {
			return err
		}
	}

	w.closed = slices.Clone(w.closed) // searches share it
	w.closed[i].compressed = true
	w.closed[i].size = size
	w.closedBytes += size - old.size
	return nil
}

// copyEntries writes a file's entries from cutoff on, in Unix ns, to out. If the file is corrupt or missing, it records
// that period as a gap in the log.
func (w *writer) copyEntries(out io.Writer, source file, cutoff int64) error {
	reader := newFileReader(w.Dir)
	defer reader.close()

	earliest := timestampOf(cutoff)
	var writeErr error
	readErr := reader.read(context.Background(), source, func(entry line) {
		if writeErr == nil && bytes.Compare(entry.timestamp(), earliest) >= 0 {
			_, writeErr = out.Write(entry)
		}
	})
	if writeErr != nil {
		return writeErr
	}
	if readErr == nil {
		return nil
	}

	_, isOSError := errors.AsType[*fs.PathError](readErr)
	if isOSError && !errors.Is(readErr, fs.ErrNotExist) {
		return readErr // the file may be intact, as when the process is out of file descriptors
	}

	lostPeriod := unreadableGap(fromNanos(cutoff), fromNanos(source.to))
	w.addGap(lostPeriod)
	return w.syncAndSaveState()
}

// writeCompressed atomically creates or replaces a compressed file with the lines that fill writes, and returns its size.
func (w *writer) writeCompressed(target file, fill func(io.Writer) error) (int64, error) {
	size, err := w.compress(fill)
	if err != nil {
		return 0, errors.Join(err, w.remove(tempName))
	}

	finalPath := w.path(target.compressedName())
	if err := os.Rename(w.path(tempName), finalPath); err != nil {
		return 0, errors.Join(err, w.remove(tempName))
	}

	return size, syncFile(w.Dir) // makes the rename durable
}

// compress writes the output of fill to the temporary file tempName, fsyncs it, and returns its compressed size.
func (w *writer) compress(fill func(io.Writer) error) (size int64, err error) {
	if w.encoder == nil {
		w.encoder, err = zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderConcurrency(1),
			zstd.WithWindowSize(windowBytes), zstd.WithLowerEncoderMem(true))
		if err != nil {
			return 0, err
		}
	}

	out, err := openFile(w.Dir, tempName, os.O_WRONLY|os.O_CREATE|os.O_TRUNC)
	if err != nil {
		return 0, err
	}
	defer out.Close()

	w.encoder.Reset(out)
	fillErr := fill(w.encoder)
	flushErr := w.encoder.Close()
	syncErr := out.Sync()
	if err := errors.Join(fillErr, flushErr, syncErr); err != nil {
		return 0, err
	}

	return out.Seek(0, io.SeekCurrent)
}

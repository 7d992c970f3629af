package client

import (
	"context"
	"io"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// gatherTime is how long a line waits for others to share its request. It limits a steady trickle to 20 requests a
	// second, each of which opens a connection.
	gatherTime = 50 * time.Millisecond
	// signalCheckInterval is how often a wait for input looks for a signal.
	signalCheckInterval = 100 * time.Millisecond
	// pipeCapacity is the default on Linux and macOS.
	pipeCapacity = 64 << 10
)

// streamReader reads input that may pause, such as the output of tail -f. It calls flush before it waits, so that the
// lines that were read do not wait too. A regular file never pauses.
//
// Once ctx ends, it still returns what the pipe holds, because those bytes would be lost otherwise. It then returns the
// context's cause.
type streamReader struct {
	ctx   context.Context
	file  *os.File
	flush func() error

	flushAt          time.Time // zero if nothing has been read since the last flush
	bytesAfterCancel int       // read since ctx was canceled
	firstBytes       string    // the first two bytes of the input
}

// Read waits for input and reads it. The first read after a flush schedules the next flush. Once a signal has canceled
// ctx, Read counts the bytes so that awaitInput can limit them.
func (r *streamReader) Read(buf []byte) (int, error) {
	if err := r.awaitInput(); err != nil {
		return 0, err
	}

	count, err := r.file.Read(buf)

	// Keep enough of the first bytes to recognize a UTF-16 byte order mark.
	const bomSize = 2
	missing := bomSize - len(r.firstBytes)
	keep := min(count, missing)
	r.firstBytes += string(buf[:keep])

	if r.flushAt.IsZero() {
		r.flushAt = time.Now().Add(gatherTime)
	}

	if r.ctx.Err() != nil {
		r.bytesAfterCancel += count
		if err == io.EOF { // the same signal may have ended the writer, so the input is not known to be complete
			err = context.Cause(r.ctx)
		}
	}
	return count, err
}

// isUTF16 reports whether the input began with a UTF-16 byte order mark.
func (r *streamReader) isUTF16() bool {
	return r.firstBytes == "\xff\xfe" || r.firstBytes == "\xfe\xff"
}

// awaitInput returns nil once a read would not block, or the context's cause once reading should stop.
func (r *streamReader) awaitInput() error {
	// If the input pauses until flushAt, send the lines that were read so far.
	if r.ctx.Err() == nil && !isReadable(r.file, time.Until(r.flushAt)) {
		if err := r.flush(); err != nil {
			return err
		}
		r.flushAt = time.Time{} // the next Read schedules another flush
	}

	// Wait for input, in short steps so as to notice a cancellation.
	for r.ctx.Err() == nil {
		if isReadable(r.file, signalCheckInterval) {
			return nil
		}
	}

	// ctx is canceled. Drain what is already in the pipe, which would otherwise be lost, but at most about one
	// pipe's worth, because the writer may never stop.
	if r.bytesAfterCancel < pipeCapacity && isReadable(r.file, 0) {
		return nil
	}
	return context.Cause(r.ctx)
}

// isReadable waits up to timeout for data, the end of the file or an error. It uses select, because poll does not work
// for terminals on macOS. The file's descriptor must therefore be below 1024, as that of standard input is.
func isReadable(file *os.File, timeout time.Duration) bool {
	fd := int(file.Fd())
	for {
		var files unix.FdSet
		files.Set(fd)
		limit := unix.NsecToTimeval(max(timeout, 0).Nanoseconds())

		ready, err := unix.Select(fd+1, &files, nil, nil, &limit)
		if err == unix.EINTR {
			continue // interrupted by a signal
		}

		// After another error, let the caller try to read, which reports the problem.
		return ready > 0 || err != nil
	}
}

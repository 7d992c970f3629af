package joblog

import (
	"errors"
	"fmt"
	"io"
	"os"
	"runtime"
	"time"

	"github.com/klauspost/compress/zstd"
	"golang.org/x/time/rate"

	"qserver/internal/apitypes"
	"qserver/jobs/attempts"
)

const (
	maxFileBytes = 8 << 20 // before compression
	maxFiles     = 16384   // bounds the memory of their list
	writeBytes   = 32 << 10
	windowBytes  = 128 << 10 // of zstd
	reopenDelay  = time.Second
)

var errNoFreeSpace = errors.New("the disk's free space is needed for messages")

// writer owns the directory. After an I/O error it reopens it, and so recovers as from a crash.
// Only the goroutine of Log.run uses it, so it has no lock.
type writer struct {
	Options
	stateFile   *os.File // nil: the directory is not open
	stateLoaded bool     // the saved state has been merged into state
	state       state

	closed      []file // oldest first
	closedBytes int64
	active      file

	lastMS, sequence int64
	buffer           []byte
	encoder          *zstd.Encoder

	err      error // the most recent error
	openedAt time.Time

	writeWarnings, expiryWarnings rate.Sometimes
}

func newWriter(opts Options) *writer {
	const warningInterval = 10 * time.Minute

	now := time.Now().UTC().Truncate(time.Millisecond)
	return &writer{
		Options:        opts,
		state:          state{From: now, To: now},
		writeWarnings:  rate.Sometimes{Interval: warningInterval},
		expiryWarnings: rate.Sometimes{Interval: warningInterval},
	}
}

// size returns how many bytes the log's files take on disk.
func (w *writer) size() int64 { return stateBytes + w.closedBytes + w.active.size }

// rotationSize returns the size at which the active file is rotated.
func (w *writer) rotationSize() int64 { return min(w.Size/8, maxFileBytes) }

// hasFreeSpace reports whether the disk can spare size more bytes. Without a Room function, there is no limit.
func (w *writer) hasFreeSpace(size int64) bool { return w.Room == nil || w.Room() >= size }

// view returns a snapshot of the log's files and of the period that they cover, for searches. If the log has never
// been opened, the snapshot holds only the error.
func (w *writer) view() view {
	if !w.stateLoaded {
		return view{coverage: apitypes.Coverage{Error: "cannot open the job log: " + w.err.Error()}}
	}

	return view{
		closed:   w.closed,
		active:   w.active,
		coverage: apitypes.Coverage{From: w.state.From, To: w.state.To, Gaps: w.state.Gaps},
	}
}

// addGap records gap in the state, unless it is the zero value.
func (w *writer) addGap(gap apitypes.Gap) {
	if gap.Reason != "" {
		w.state.Gaps = withGap(w.state.Gaps, gap)
	}
}

// handleResult reports whether err is nil. If not, it logs a rate-limited warning. Unless the error is errNoFreeSpace,
// it also releases the directory, so that a later write reopens and repairs it.
func (w *writer) handleResult(err error) bool {
	if err == nil {
		return true
	}

	w.err = err
	if !errors.Is(err, errNoFreeSpace) {
		w.unlockDir()
	}

	w.writeWarnings.Do(func() {
		w.Log.Warn("the job log cannot be written, and drops entries; jobs are not affected", "error", err)
	})
	return false
}

// write appends a batch to the log, opening the directory if necessary, and returns how many attempts it has written.
// The others are dropped, and their period is recorded as a gap in the log.
func (w *writer) write(batch []attempts.Ended) (written int64) {
	w.openIfDue()

	for len(batch) > 0 {
		var buffered apitypes.Gap // the entries' period and count; it becomes a gap only if the write fails
		buffered, batch = w.fillBuffer(batch)

		if buffered.Entries > 0 && w.tryAppendBuffer() {
			written += buffered.Entries
			w.active.extendPeriod(buffered.From, buffered.To)
		} else {
			w.addGap(buffered)
		}

		runtime.Gosched() // a large batch must not keep the core from clients
	}

	return written
}

// openIfDue opens the directory if it is closed, as at the start and after an I/O error, at most once per reopenDelay.
func (w *writer) openIfDue() {
	if w.stateFile != nil || time.Since(w.openedAt) < reopenDelay {
		return
	}

	w.openedAt = time.Now()
	err := w.open()
	if opened := w.handleResult(err); opened {
		w.expire()
	}
}

// tryAppendBuffer calls appendBuffer if the directory is open, and reports whether the entries were written.
func (w *writer) tryAppendBuffer() bool {
	if w.stateFile == nil {
		return false
	}

	err := w.appendBuffer()
	return w.handleResult(err)
}

// fillBuffer encodes attempts from the start of batch into w.buffer until that is full, and returns the rest. It also
// returns the period and count of the encoded ones, as the gap to record should the buffer not get written. An attempt
// whose line is too long is recorded as a gap at once.
func (w *writer) fillBuffer(batch []attempts.Ended) (gapIfWriteFails apitypes.Gap, rest []attempts.Ended) {
	w.buffer = w.buffer[:0]
	for len(batch) > 0 && len(w.buffer) < writeBytes {
		ended := &batch[0]
		batch = batch[1:]

		attempt := describe(ended, w.Masker)
		attempt.Time = w.distinctTime(ended.Time)
		lineStart := len(w.buffer)
		w.buffer = appendLine(w.buffer, &attempt)

		gapIfDropped := gapAt(ended.Time, apitypes.GapDropped)
		lineLen := len(w.buffer) - lineStart
		if lineLen > maxLine {
			w.buffer = w.buffer[:lineStart]
			w.addGap(gapIfDropped)
			continue
		}

		gapIfWriteFails = mergeGaps(gapIfWriteFails, gapIfDropped)
	}

	return gapIfWriteFails, batch
}

// distinctTime converts Unix ms to a time, and adds a sequence number as nanoseconds. Attempts in the same millisecond
// thus get different times, which can order them and delimit a page.
func (w *writer) distinctTime(ms int64) time.Time {
	w.sequence++
	if ms > w.lastMS {
		w.lastMS = ms
		w.sequence = 0
	}

	const nanosPerMS = int64(time.Millisecond)
	extraNanos := w.sequence % nanosPerMS // stays within the millisecond
	return fromNanos(ms*nanosPerMS + extraNanos)
}

// appendBuffer appends w.buffer to the active file, after rotating if it would not fit. It opens the file each time,
// and so notices if another program has removed or truncated it.
func (w *writer) appendBuffer() error {
	newBytes := int64(len(w.buffer))

	// Leave room for the compressed copy of the active file, which exists beside it for a moment.
	if !w.hasFreeSpace(newBytes + w.active.size) {
		return errNoFreeSpace
	}

	if w.active.size+newBytes > w.rotationSize() {
		if err := w.rotate(); err != nil {
			return err
		}
	}

	out, err := openFile(w.Dir, w.active.plainName(), os.O_WRONLY|os.O_CREATE)
	if err != nil {
		return err
	}
	defer out.Close()

	size, err := out.Seek(0, io.SeekEnd)
	if err != nil {
		return err
	}
	if size != w.active.size {
		return fmt.Errorf("another program has changed %s", out.Name())
	}

	if _, err := out.Write(w.buffer); err != nil {
		undoErr := out.Truncate(w.active.size)
		return errors.Join(err, undoErr)
	}

	w.active.size += newBytes
	w.state.Active = w.active.number
	w.state.ActiveSize = w.active.size
	return nil
}

// rotate closes the active file and begins the next. The closed file is compressed one rotation later, because some log shippers
// drop the unread rest of a deleted file.
func (w *writer) rotate() error {
	next := file{number: w.active.number + 1}

	// Create the next file now, empty, so that the numbering survives even if all other files expire.
	created, err := openFile(w.Dir, next.name(), os.O_WRONLY|os.O_CREATE)
	if err != nil {
		return err
	}
	defer created.Close()

	firstUncompressed := w.active.number
	if w.active.size > w.rotationSize() { // the size limit was lowered, so compress this oversized file now
		firstUncompressed = next.number
	}

	w.closed = append(w.closed, w.active)
	w.closedBytes += w.active.size
	w.active = next

	compressErr := w.compressBefore(firstUncompressed)
	limitErr := w.enforceSizeLimit()
	return errors.Join(compressErr, limitErr)
}

// stop records a clean stop. It compresses all files but the active one.
func (w *writer) stop() {
	w.state.Stopped = true
	if w.stateFile == nil {
		return // the directory is not open
	}

	saveErr := w.syncAndSaveState()
	if saved := w.handleResult(saveErr); !saved {
		return
	}

	compressErr := w.compressBefore(w.active.number)
	w.handleResult(compressErr)
}

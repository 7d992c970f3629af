package history

import (
	"cmp"
	"encoding/binary"
	"encoding/json"
	"errors"
	"hash/crc32"
	"io"
	"log/slog"
	"math"
	"os"
	"slices"
	"syscall"
	"time"
)

// The file consists of frames at fixed offsets. Each has space reserved for the longest payload of its kind:
//
//	crc32c u32 | length u32 | payload            the checksum covers length and payload; all zeros means no frame
//
//	   1 of     64 bytes   the magic string
//	1000 of    258 bytes   the name of the queue at this index of Recorder.tracked
//	 200 of  2,560 bytes   a mark as JSON, at its number modulo 200
//	 432 of 44,108 bytes   slots, of the hour, the day and the week:
//
//	step u64 | recorded seconds f32 | rows: all queues, server, queues by index
//	row: id u32, crc32c of the queue's name | 10 columns f32
//
// The frames of failures.go follow.
//
// Frames are independent, so a torn write loses only one. If a row's id does not match the name at its index, the row
// belongs to a queue that had that index earlier.
const (
	maxQueues = 1000
	magic     = "qserver history 1\n"

	frameHeaderSize = 8
	slotHeaderSize  = 12
	rowSize         = 4 + 4*slotColumns

	magicSize = 64
	nameSize  = frameHeaderSize + 250
	markSize  = 2560 // JSON makes at most 6 bytes of a character
	slotSize  = frameHeaderSize + slotHeaderSize + (firstQueue+maxQueues)*rowSize

	namesAt = magicSize
	marksAt = namesAt + maxQueues*nameSize
	slotsAt = marksAt + marksKept*markSize
)

// nameOffset returns where the file stores the name of the queue at this index of Recorder.tracked.
func nameOffset(index int) int64 { return namesAt + int64(index-firstQueue)*nameSize }

// markOffset returns where the file stores the mark with this sequence number. New marks overwrite the oldest.
func markOffset(number uint) int64 { return marksAt + int64(number%marksKept)*markSize }

// slotOffset returns where the file stores a slot. The slots of the hour come first, then those of the day and the
// week.
func slotOffset(timeRange Range, slotIndex uint64) int64 {
	slotsBefore := slotIndex
	for _, shorter := range ranges[:timeRange] {
		slotsBefore += shorter.points
	}
	return slotsAt + int64(slotsBefore)*slotSize
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// rowID hashes a queue name to a row id. The result is never 0, which marks an unused row.
func rowID(name string) uint32 { return crc32.Checksum([]byte(name), castagnoli) | 1 }

type file interface {
	io.ReaderAt
	io.WriterAt
	io.Closer
}

// noFile replaces a file that cannot be opened. It is empty and discards writes.
type noFile struct{}

func (noFile) ReadAt([]byte, int64) (int, error)      { return 0, io.EOF }
func (noFile) WriteAt(b []byte, _ int64) (int, error) { return len(b), nil }
func (noFile) Close() error                           { return nil }

// errCorrupt is returned for a frame that is malformed or fails its checksum.
var errCorrupt = errors.New("damaged")

// ioAttempts is how often opening the file or reading a frame is tried. The file is read only once, at the start.
const ioAttempts = 3

// isIOError reports whether err comes from the operating system, and so says nothing about the file's content.
// ESPIPE does: it shows that this is no regular file.
func isIOError(err error) bool {
	errno, ok := errors.AsType[syscall.Errno](err)
	return ok && errno != syscall.ESPIPE
}

// openFile opens or creates the history file. Anything else at path is first renamed to path.damaged.
func openFile(path string, log *slog.Logger) (*os.File, error) {
	const flags = os.O_RDWR | os.O_CREATE | syscall.O_NOFOLLOW
	f, err := os.OpenFile(path, flags, 0o600)
	if err != nil {
		info, statErr := os.Lstat(path)
		if statErr != nil || info.Mode().IsRegular() {
			return nil, err // the file may be intact, as with too many open files or a missing permission
		}
	} else {
		err = checkMagic(f)
		if err == nil {
			return f, nil
		}
		_ = f.Close()
		if isIOError(err) {
			return nil, err // the header may be intact
		}
	}

	// The file has a bad header, or path is not a regular file. Move it aside and start again.
	corruptPath := path + ".damaged"
	if err := os.Rename(path, corruptPath); err != nil {
		return nil, err
	}

	log.Warn("cannot read the history: starting a new one", "file", path, "renamed", corruptPath, "err", err)
	return os.OpenFile(path, flags, 0o600)
}

// checkMagic returns an error unless f begins with the header of a history file, or has no header yet.
func checkMagic(f io.ReaderAt) error {
	head, err := readFrame(f, 0, make([]byte, magicSize))
	if err != nil {
		return err
	}

	if head != nil && string(head) != magic {
		return errors.New("unknown file format")
	}
	return nil
}

// readFrame reads the frame at offset into buf, and returns its payload, or nil if no frame was written there. A frame
// is a 4-byte checksum, a 4-byte length and the payload. One that does not fit into buf counts as corrupt.
func readFrame(f io.ReaderAt, offset int64, buf []byte) ([]byte, error) {
	n, err := f.ReadAt(buf[:frameHeaderSize], offset)
	if err == io.EOF && n == 0 { // past the end of the file
		return nil, nil
	}
	if err != nil {
		return nil, err
	}

	checksum := binary.LittleEndian.Uint32(buf)
	length := binary.LittleEndian.Uint32(buf[4:])
	neverWritten := length == 0 && checksum == 0
	if neverWritten {
		return nil, nil
	}
	if int64(length) > int64(len(buf)-frameHeaderSize) {
		return nil, errCorrupt
	}

	frame := buf[:frameHeaderSize+length]
	payload := frame[frameHeaderSize:]
	if n, err := f.ReadAt(payload, offset+frameHeaderSize); n < len(payload) {
		return nil, err
	}

	if crc32.Checksum(frame[4:], castagnoli) != checksum {
		return nil, errCorrupt
	}
	return payload, nil
}

// finishFrame fills in the length and checksum of frame, and returns it. The payload must start at frame[frameHeaderSize].
func finishFrame(frame []byte) []byte {
	length := uint32(len(frame) - frameHeaderSize)
	binary.LittleEndian.PutUint32(frame[checksumSize:], length)

	checksum := crc32.Checksum(frame[checksumSize:], castagnoli) // covers the length and the payload
	binary.LittleEndian.PutUint32(frame, checksum)
	return frame
}

// encode appends the slot to buf as a checksummed frame for the history file. buf must be empty.
func (s *slot) encode(buf []byte) []byte {
	buf = append(buf, make([]byte, frameHeaderSize)...) // finishFrame fills this in
	buf = binary.LittleEndian.AppendUint64(buf, s.step)
	buf = binary.LittleEndian.AppendUint32(buf, math.Float32bits(s.seconds))

	for i := range s.rows {
		buf = binary.LittleEndian.AppendUint32(buf, s.rows[i].id)
		for _, value := range s.rows[i].values[:slotColumns] {
			buf = binary.LittleEndian.AppendUint32(buf, math.Float32bits(value))
		}
	}

	return finishFrame(buf)
}

// decodeSlot parses the payload of a slot's frame: the step (8 bytes), the recorded seconds (4 bytes), and the rows.
func decodeSlot(payload []byte) (slot, error) {
	rowBytes := len(payload) - slotHeaderSize
	if rowBytes < 0 || rowBytes%rowSize != 0 {
		return slot{}, errCorrupt
	}

	decoded := slot{
		step:    binary.LittleEndian.Uint64(payload),
		seconds: math.Float32frombits(binary.LittleEndian.Uint32(payload[8:])),
		rows:    make([]row, rowBytes/rowSize),
	}

	// A row is an id, followed by a float32 for each column.
	const idSize = 4
	const valueSize = 4
	rest := payload[slotHeaderSize:]
	for i := range decoded.rows {
		decoded.rows[i].id = binary.LittleEndian.Uint32(rest)
		for column := range slotColumns {
			bits := binary.LittleEndian.Uint32(rest[idSize+valueSize*column:])
			decoded.rows[i].values[column] = math.Float32frombits(bits)
		}
		rest = rest[rowSize:]
	}
	return decoded, nil
}

// encode returns the mark as a checksummed frame of JSON for the history file.
func (m *mark) encode() []byte {
	text, _ := json.Marshal(m) // a number, a current time and strings cannot fail
	frame := append(make([]byte, frameHeaderSize), text...)
	return finishFrame(frame)
}

// load restores the history from the file, skipping corrupt frames. It runs before r is shared, so it needs no lock.
func (r *Recorder) load() {
	frames := &frameLoader{file: r.file, buf: make([]byte, slotSize)}
	if _, err := r.file.ReadAt(frames.buf[:1], 0); err != io.EOF { // saves a new server thousands of reads
		r.loadTrackers(frames)
		r.loadMarks(frames)
		r.loadSlots(frames)
	}

	// Peaks are not saved, so derive them from the last week.
	for index := range r.tracked {
		tracked := &r.tracked[index]
		for _, recorded := range r.steps(Week, index) {
			score := recorded.values.score(recorded.seconds)
			tracked.peakScore = max(tracked.peakScore, score)
		}
	}

	if frames.ioErr != nil {
		r.log.Warn("cannot read parts of the history", "err", frames.ioErr)
	}
	if frames.corrupt > 0 {
		r.log.Warn("skipped corrupt parts of the history", "parts", frames.corrupt)
	}

	// A new file has no header yet, and rewriting an existing one is harmless.
	header := append(make([]byte, frameHeaderSize), magic...)
	r.scheduleWrite(0, finishFrame(header))
}

// frameLoader reads frames into one buffer, and counts those that cannot be used.
type frameLoader struct {
	file    io.ReaderAt
	buf     []byte // begins with the frame that was read last
	corrupt int
	ioErr   error // of the last frame that could not be read
}

// load passes the payload of the frame at offset to use, unless the frame is missing, corrupt or unreadable.
func (l *frameLoader) load(offset int64, size int, use func(payload []byte) error) {
	payload := l.read(offset, l.buf[:size])
	if payload == nil {
		return
	}

	if err := use(payload); err != nil {
		l.corrupt++
	}
}

// read reads the frame at offset into buf, and returns its payload, or nil if it is missing, corrupt or unreadable.
func (l *frameLoader) read(offset int64, buf []byte) []byte {
	payload, err := readFrame(l.file, offset, buf)
	for attempt := 1; attempt < ioAttempts && isIOError(err); attempt++ {
		payload, err = readFrame(l.file, offset, buf)
	}

	if isIOError(err) {
		l.ioErr = err
	} else if err != nil {
		l.corrupt++
	}
	return payload
}

// loadTrackers restores each queue at its old index, by which the slots refer to it. Nameless trackers fill the gaps.
func (r *Recorder) loadTrackers(frames *frameLoader) {
	for index := firstQueue; index < firstQueue+maxQueues; index++ {
		frames.load(nameOffset(index), nameSize, func(payload []byte) error {
			for len(r.tracked) <= index {
				r.tracked = append(r.tracked, newTracker(""))
			}

			if _, duplicate := r.indexes[string(payload)]; !duplicate {
				r.tracked[index] = newTracker(string(payload))
				r.indexes[string(payload)] = index
			}
			return nil
		})
	}
}

// loadMarks restores the chart annotations, such as deploys, in order. The file keeps them in a ring indexed by their
// sequence number, so a mark at any other position is corrupt.
func (r *Recorder) loadMarks(frames *frameLoader) {
	for i := range uint(marksKept) {
		frames.load(markOffset(i), markSize, func(payload []byte) error {
			var saved mark
			if err := json.Unmarshal(payload, &saved); err != nil {
				return errCorrupt
			}
			if saved.Number%marksKept != i {
				return errCorrupt
			}

			r.marks = append(r.marks, saved)
			return nil
		})
	}

	slices.SortFunc(r.marks, func(a, b mark) int { return cmp.Compare(a.Number, b.Number) })
}

// loadSlots restores the ring buffers of the hour, the day and the week. Each slot holds one time step, and belongs at
// the position given by its step number modulo the size of the ring.
func (r *Recorder) loadSlots(frames *frameLoader) {
	failuresBuf := make([]byte, failuresSize)
	for timeRange := range r.rings {
		ringSize := ranges[timeRange].points
		for i := range ringSize {
			offset := slotOffset(Range(timeRange), i)
			frames.load(offset, slotSize, func(payload []byte) error {
				decoded, err := decodeSlot(payload)
				if err != nil || decoded.step%ringSize != i {
					return errCorrupt
				}

				// frames.buf still holds the slot's frame, whose checksum shows whether these failures belong to it.
				// If they cannot be read, the slot is still kept, with unknown failure counts.
				failures := frames.read(failuresOffset(Range(timeRange), i), failuresBuf)
				decoded.decodeFailures(failures, frames.buf)
				r.rings[timeRange][i] = decoded
				return nil
			})
		}
	}
}

// scheduleWrite queues a frame for the next flush. The caller must hold r.mu.
func (r *Recorder) scheduleWrite(offset int64, frame []byte) {
	r.unsaved[offset] = frame

	select {
	case r.changed <- struct{}{}:
	default: // flushLoop has been notified already
	}
}

// flushLoop saves the history's changes to its file, at most once a minute. When the recorder stops, it saves them once
// more and closes the file.
func (r *Recorder) flushLoop() {
	defer close(r.flusherDone)

	var stopping, alreadyWarned bool
	for !stopping {
		stopping = r.awaitNextFlush()

		err := r.flush()
		if err != nil && !alreadyWarned {
			r.log.Warn("cannot write the history: keeping it in memory and retrying", "err", err)
		}
		alreadyWarned = err != nil
	}

	r.fileErr = r.file.Close()
}

// awaitNextFlush waits for a change, and then a minute for more to accumulate, unless the recorder is stopping.
func (r *Recorder) awaitNextFlush() (stopping bool) {
	select {
	case <-r.changed:
	case <-r.stopped:
	}

	select {
	case <-time.After(time.Minute):
		return false
	case <-r.stopped:
		return true
	}
}

// flush writes the unsaved frames. It takes r.mu, but does not hold it during I/O. After an error, the remaining frames
// are kept for the next call, unless newer ones have replaced them.
func (r *Recorder) flush() error {
	r.mu.Lock()
	frames := r.unsaved
	r.unsaved = make(map[int64][]byte)
	r.mu.Unlock()

	for offset, frame := range frames {
		if _, err := r.file.WriteAt(frame, offset); err != nil {
			r.requeueFrames(frames)
			return err
		}
		delete(frames, offset)
	}
	return nil
}

// requeueFrames queues frames for saving again, except those that newer ones have replaced.
func (r *Recorder) requeueFrames(frames map[int64][]byte) {
	r.mu.Lock()
	defer r.mu.Unlock()

	for offset, frame := range frames {
		if r.unsaved[offset] == nil {
			r.scheduleWrite(offset, frame)
		}
	}
}

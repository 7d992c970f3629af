package ulog

import (
	"errors"
	"time"
)

// SmallBytes is the size of a log's files until its third segment is begun: two segments and the spare.
const SmallBytes = (1 + 4 + 16) * firstSegmentBytes

// Size returns the bytes of all the log's files, and of those that Release cannot remove: the current segment and the
// spare.
func (l *Log) Size() (total, active int64) {
	l.mu.Lock()
	defer l.mu.Unlock()

	for _, seg := range l.segments {
		total += seg.size
		active = seg.size // the last segment is the current one
	}

	if l.spare != nil {
		total += l.spare.size
		active += l.spare.size
	}
	return total, active
}

// PrepareSmall preallocates the next segment (the spare) with the smallest size, unless there already is one. Call it
// before Rotate, which needs a spare.
func (l *Log) PrepareSmall() error {
	l.allocateMu.Lock()
	defer l.allocateMu.Unlock()

	spare, sequence, _, err := l.planSpare(noMinimumSize)
	if err != nil {
		return err
	}
	if spare != nil {
		return nil
	}

	header := l.headerFor(sequence, l.initialSegmentSize())
	spare, err = newSegment(l.fs, l.dir, header, nil /* no start position yet */)
	if err != nil {
		return err
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	l.spare = spare
	return nil
}

// Rotate ends the current segment early, so that Release can free its disk space. The log continues in a segment of the
// smallest size. The result is a batch without records, which the caller must pass to Write to make the switch.
//
// It returns nil if records are unwritten, the segment is empty, or the next one is not preallocated (see
// PrepareSmall). Call it instead of Take, with the staging lock held.
func (l *Log) Rotate() *Batch {
	l.mu.Lock()
	allWritten := l.tail == l.writtenEnd
	hasRecords := l.writtenEnd.Offset > firstRecordOffset
	hasSpare := l.spare != nil
	l.mu.Unlock()

	if !allWritten || !hasRecords || !hasSpare {
		return nil
	}

	l.rollOver(l.initialSegmentSize())
	l.openBatch.lastRecord = l.staged
	l.openBatch.end = l.tail
	l.openBatch.rotation = true
	return l.Take()
}

// shrinkSpare replaces a spare that is larger than size. If the new file cannot be created, the old one stays in use.
// The caller must hold l.allocateMu. It must not hold l.mu, which headerFor takes.
func (l *Log) shrinkSpare(spare *segment, size int64) (*segment, error) {
	if spare.size <= size {
		return spare, nil
	}

	header := l.headerFor(spare.sequence, size)
	small, err := newSegment(l.fs, l.dir, header, nil /* no start position yet */)
	if err != nil && !errors.Is(err, errAlreadyRenamed) {
		l.log.Warn("cannot shrink the spare log segment", "err", err)
		return spare, nil
	}

	// The new file has taken the old one's name, so there is no way back. If err is errAlreadyRenamed, small is
	// unusable too, and the caller must fail.
	_ = spare.close() // it is unlinked, and had no records
	return small, err
}

// A log is idle once it has grown by at most idleBytes in idleTime.
const (
	idleTime  = 10 * time.Second
	idleBytes = 256 << 10
)

// IdleDetector finds the periods in which a log gets at most a trickle of writes. The zero value is ready to use.
type IdleDetector struct {
	end   Place
	since time.Time
}

// Idle reports whether log has grown by at most idleBytes for idleTime. Call it about once a second. Calls on one
// detector must not overlap; the log does its own locking.
func (d *IdleDetector) Idle(log *Log) bool {
	end := log.End()
	hasGrown := end.Segment != d.end.Segment || end.Offset-d.end.Offset > idleBytes
	if hasGrown { // start a new period
		d.end = end
		d.since = time.Now()
	}

	return time.Since(d.since) >= idleTime
}

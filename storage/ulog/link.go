package ulog

import (
	"errors"
	"fmt"
	"io"
	"syscall"
)

// A link in a segment's header block proves that the next segment was begun. An end frame does not, because it is
// written first. See "Missing segments" in doc.go.

// linkOffset is in another sector than the header.
const linkOffset = 512

// linkCRCState returns the initial CRC value of a link. It differs from that of frames, because otherwise a misdirected
// write of the link could end the segment early.
func (s *segment) linkCRCState() uint32 { return ^s.crcState }

// readLink sets s.hasSuccessorLink from the file. The link is an extra end frame in the header block, written once the
// next segment has been durably begun. A torn link, or a stale one in a recycled file, fails its checksum and is
// ignored.
func (s *segment) readLink() error {
	buf := make([]byte, frameHeaderLen)
	if _, err := s.file.ReadAt(buf, linkOffset); err != nil {
		return fmt.Errorf("read segment %s: %w", s.path, err)
	}

	header, err := decodeFrameHeader(buf, s.linkCRCState())
	s.hasSuccessorLink = err == nil && header.kind == kindSegmentEnd
	return nil
}

// writeLink records in the header block of s that the segment next exists, so that recovery notices if it is lost. The
// start frame of next must already be durable.
func (s *segment) writeLink(next *segment) error {
	syncedLSN := next.startPos.LSN
	link := appendControlFrame(nil, s.linkCRCState(), kindSegmentEnd, next.startPos, syncedLSN)

	if _, err := s.file.WriteAt(link, linkOffset); err != nil {
		return fmt.Errorf("link segment %s: %w", s.path, err)
	}
	return nil
}

// linkPredecessor marks the segment before next as having a successor, so that recovery notices if next is lost. It
// does nothing if that segment is gone or already has this link. next must have been synced. The caller must hold
// l.syncMu but not l.mu.
func (l *Log) linkPredecessor(next *segment) error {
	l.mu.Lock()
	prev := l.segmentLocked(next.sequence - 1)
	needsLink := prev != nil && !prev.hasSuccessorLink
	l.mu.Unlock()
	if !needsLink {
		return nil
	}

	if err := prev.writeLink(next); err != nil { // Release keeps prev until it is linked
		return err
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	prev.hasSuccessorLink = true
	return nil
}

// syncForRelease syncs the current segment if that lets Release remove the previous one, which must end before
// keepFrom. Release keeps a segment until it has a link to its successor, and the sync writes that link. The caller
// must not hold l.mu or l.syncMu.
func (l *Log) syncForRelease(keepFrom Place) error {
	l.mu.Lock()
	needsLink := false
	if count := len(l.segments); count > 1 {
		previous := l.segments[count-2]
		needsLink = !previous.hasSuccessorLink && previous.endsBefore(keepFrom)
	}
	l.mu.Unlock()
	if !needsLink {
		return nil
	}

	return l.Sync()
}

// linkAll durably records in each segment but the last that it has a successor. A crash or an older release may have
// left these links out. All start frames must be durable.
func linkAll(segs []*segment) error {
	for i, seg := range segs[:len(segs)-1] {
		if seg.hasSuccessorLink {
			continue
		}

		err := seg.writeLink(segs[i+1])
		if err == nil {
			err = seg.file.Sync()
		}
		if err != nil && !errors.Is(err, syscall.ENOSPC) { // the log is intact without links
			return err
		}

		seg.hasSuccessorLink = true
	}
	return nil
}

// checkTail returns a *CorruptError if the remaining files prove that the newest segment is missing.
func (w *scan) checkTail(end logEnd) error {
	if !end.hasSegment() {
		// A spare is an empty file that is preallocated to follow the newest segment, so that one must have existed.
		first := w.segments[0]
		isSpare := first.headerErr == nil && !first.hasStartFrame
		if isSpare && first.sequence > 1 {
			return w.missingSegmentError(first.sequence - 1)
		}
		return nil
	}

	// The link is written only after the next segment has been durably begun.
	last := w.segments[end.lastSegment]
	if end.hasEndFrame && last.hasSuccessorLink {
		return w.missingSegmentError(last.sequence + 1)
	}
	return nil
}

var errEndsBeforeCheckpoint = errors.New("log ends before the position of the tree")

// checkReaches returns a *CorruptError if seg lacks the record after which the scan started. This detects an outdated
// copy of seg, which has only zeros at the scan's starting offset and would otherwise look like the end of the log.
func (w *scan) checkReaches(seg *segment, offset int64) error {
	w.frames.reset(seg.file, seg.size)
	_, frame, err := w.frames.findFrame(segmentHeaderLen, seg.crcState, w.replayAfter.LSN)
	if errors.Is(err, io.EOF) {
		return w.corruptError(seg.path, offset, errEndsBeforeCheckpoint)
	}
	if err != nil {
		return err
	}

	if frame.position() != w.replayAfter {
		return w.corruptError(seg.path, offset, errEndsBeforeCheckpoint)
	}
	return nil
}

// Initial reports whether no record of the log can lie before p.
func (p Place) Initial() bool {
	firstRecord := Place{Segment: 1, Offset: firstRecordOffset}
	return !firstRecord.Before(p)
}

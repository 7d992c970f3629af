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
		return fmt.Errorf("link segment %s: %w", s.path, s.withCurrentPath(err))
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

// linkAll durably records in each segment but the last that it has a successor, so that recovery notices if the newest
// files are lost. A crash or an older release may have left these links out. A link claims that the next segment was
// begun, so the start frame of every segment must already be synced.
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
		// No file has been begun. A spare is an empty file that is created ahead to follow the newest segment. If only
		// spare 7 is left, for example, segment 6 must have existed.
		first := w.segments[0]
		isSpare := first.headerErr == nil && !first.hasStartFrame
		if isSpare && first.sequence > 1 {
			return w.missingSegmentError(first.sequence - 1)
		}
		return nil
	}

	// A segment gets its link only once the next one is durably begun. If the last one found is complete and has a
	// link, its successor has therefore been lost.
	last := w.segments[end.lastSegment]
	if end.hasEndFrame && last.hasSuccessorLink {
		return w.missingSegmentError(last.sequence + 1)
	}
	return nil
}

var errEndsBeforeCheckpoint = errors.New("log ends before the position of the tree")

// checkReaches detects that seg has been replaced by an older copy of itself. The scan began at offset, just after the
// last checkpointed record, and found no record there. That is normal at the end of the log, but an older copy has only
// zeros there too. To tell them apart, checkReaches searches seg for the checkpointed record. It returns a
// *CorruptError if that is missing or different.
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

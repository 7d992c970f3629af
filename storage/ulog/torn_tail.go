package ulog

import (
	"bytes"
	"errors"
	"fmt"
	"io"
)

// tornTail describes frames at the log's end that were written and never synced.
type tornTail struct {
	index  int   // of the segment it begins in
	offset int64 // where it begins
	frames int   // counts the torn frame, if it is recognizable, and the intact ones after it
	bytes  int64 // from offset to the end of the recognizable data in that segment
	isTorn bool
}

// handleBadHeader decides whether the log can be used although segment i has no valid header. A crash while a segment
// is being created leaves such a file, so the log may end before a newest segment that never held data. In any other
// case records may be lost, and it returns a *CorruptError.
func (w *scan) handleBadHeader(i int, end *logEnd) error {
	seg := w.segments[i]
	isNewest := i == len(w.segments)-1
	isTruncated := seg.size < seg.header.fileSize // fileSize is 0 if the header could not be decoded

	if isNewest && !isTruncated {
		empty, err := neverWritten(seg)
		if err != nil {
			return fmt.Errorf("segment %s: %w", seg.path, err)
		}

		if empty {
			// Report an interrupted write if there are bytes to discard, or if this is the only segment.
			if seg.size > 0 || i == 0 {
				end.torn = tornTail{index: i, bytes: seg.size, isTorn: true}
			}
			// Even without this segment, the log must reach as far as it is known to have been written.
			return w.checkComplete(*end)
		}
	}

	corruption := w.corruptError(seg.path, 0 /* offset */, seg.headerErr)
	return w.describeCorruption(i, corruption)
}

// describeCorruption adds the details of the intact records in segment i and later ones to corruption. It returns
// corruption, or an I/O error.
func (w *scan) describeCorruption(i int, corruption *CorruptError) error {
	rest, err := w.scanRest(i, segmentHeaderLen)
	if err != nil {
		return err
	}
	return rest.addTo(corruption)
}

// neverWritten reports whether a segment with an unusable header holds no data: its file is shorter than a header
// block, or contains only zeros.
func neverWritten(seg *segment) (bool, error) {
	if seg.size < segmentHeaderLen {
		return true, nil
	}

	// With any other error, the header could be decoded, so it was written.
	if seg.headerErr != errHeader {
		return false, nil
	}

	reader := frameReaderFor([]*segment{seg})
	reader.reset(seg.file, seg.size)

	for offset := int64(0); offset < seg.size; {
		remaining := seg.size - offset
		size := int(min(int64(len(reader.buf)), remaining))
		chunk, err := reader.readBytes(offset, size)
		if err != nil {
			return false, err
		}

		allZeros := bytes.Equal(chunk, make([]byte, size))
		if !allZeros {
			return false, nil
		}
		offset += int64(size)
	}
	return true, nil
}

// checkAfterSeal verifies that no segment was begun after the seal frame at offset in segment i. A rollover would have
// overwritten the seal first.
func (w *scan) checkAfterSeal(i int, offset int64, end *logEnd) error {
	for _, seg := range w.segments[i+1:] {
		if seg.headerErr == nil && seg.hasStartFrame {
			cause := errors.New("log continues after a seal")
			corruption := w.corruptError(w.segments[i].path, offset, cause)
			return w.describeCorruption(i+1, corruption)
		}
	}
	return w.checkComplete(*end)
}

// handleBadFrame treats an unreadable frame as an interrupted final write, and records in end what to discard. If the
// missing records are known to have been synced, it returns a *CorruptError instead. The frame is at offset in segment
// i, and cause says what is wrong with it.
func (w *scan) handleBadFrame(i int, offset int64, cause error, end *logEnd) error {
	tail, err := w.tornOrCorrupt(i, offset, cause)
	if err != nil {
		return err
	}

	end.torn = tail
	return w.checkComplete(*end)
}

// tornOrCorrupt decides whether an invalid frame is a write that a crash has interrupted, or corruption. The frame is
// at offset in segment i, and cause says what is wrong with it. For an interrupted write, it returns what recovery
// discards. If the missing data is known to have been synced, a crash cannot explain its loss, and the result is a
// *CorruptError. See "Torn tail or corruption" in doc.go.
func (w *scan) tornOrCorrupt(i int, offset int64, cause error) (tornTail, error) {
	seg := w.segments[i]
	rest, err := w.scanRest(i, offset)
	if err != nil {
		return tornTail{}, err
	}

	// A repair reads a bad block of the disk as zeros. That is no interrupted write, so the records after it count.
	rescued, isRescued := seg.file.(interface{ HasLostBlocks() bool })
	followsBadBlock := isRescued && rescued.HasLostBlocks() && rest.records > 0
	if w.lacksSyncedData(rest) || followsBadBlock {
		corruption := w.corruptError(seg.path, offset, cause)
		return tornTail{}, rest.addTo(corruption)
	}

	// A scan that begins in the middle of a segment and finds nothing has normally reached the log's end. But an old
	// copy of the file would have only zeros here too, so check that it has the record before this offset.
	stoppedWhereItBegan := i == 0 && w.pos == w.replayAfter && offset > firstRecordOffset
	if stoppedWhereItBegan {
		if err := w.checkReaches(seg, offset); err != nil {
			return tornTail{}, err
		}
	}

	return w.measureTorn(i, offset, rest)
}

// lacksSyncedData reports whether ending the log at w.pos would lose data that is known to have been durable.
func (w *scan) lacksSyncedData(rest laterFrames) bool {
	// A segment is begun only when the one before it is finished and synced, so then all of it must be there. The log
	// must also reach w.replayAfter, the position of the checkpoint in the tree file.
	missingLSN := w.pos.LSN + 1
	wasSynced := rest.laterSegmentStarted || missingLSN <= rest.highestSynced
	endsBeforeTree := w.posKnown && w.pos.LSN < w.replayAfter.LSN
	return wasSynced || endsBeforeTree
}

// laterFrames sums up the intact frames that follow an invalid one.
type laterFrames struct {
	records             int    // records and gaps after the scan's position
	firstLSN            uint64 // of the first of those
	highestSynced       uint64 // highest LSN known to have been synced
	tailBytes           int64  // from the invalid frame to the end of the last intact one in the same segment
	laterSegmentStarted bool   // a later segment has its start frame
}

// addFrame adds an intact frame to the sums. reachedLSN is the LSN before the invalid frame.
func (l *laterFrames) addFrame(header *frameHeader, reachedLSN uint64) {
	l.highestSynced = max(l.highestSynced, header.provenSyncedLSN())

	isRecordOrGap := header.kind == kindRecord || header.kind == kindGap
	if !isRecordOrGap || header.lsn <= reachedLSN {
		return
	}

	l.records++
	if l.firstLSN == 0 {
		l.firstLSN = header.lsn
	}
}

// addTo copies the details about the later frames into corruption, and returns it.
func (l *laterFrames) addTo(corruption *CorruptError) error {
	corruption.Highest = l.highestSynced
	corruption.Later = l.records
	corruption.LaterLSN = l.firstLSN
	return corruption
}

// scanRest sums up the intact frames that follow the invalid one at badOffset in segment i, so that the caller can tell
// corruption from an interrupted write. Each frame records the LSN up to which the log was synced before it was
// written. scanRest also raises w.highestSynced to the highest of these.
func (w *scan) scanRest(i int, badOffset int64) (laterFrames, error) {
	rest := laterFrames{highestSynced: w.highestSynced}
	lastValidLSN := w.pos.LSN
	from := badOffset
	for j, seg := range w.segments[i:] {
		if seg.headerErr != nil {
			continue
		}

		isLaterSegment := j > 0
		err := w.eachIntactFrame(seg, from, func(frameOffset int64, header frameHeader) {
			rest.addFrame(&header, lastValidLSN) // counts records and raises rest.highestSynced
			if !isLaterSegment {
				rest.tailBytes = frameOffset + header.len() - badOffset // what recovery would discard
			} else if header.kind == kindSegmentStart && frameOffset == segmentHeaderLen {
				rest.laterSegmentStarted = true // proves that segment i was fully synced
			}
		})
		if err != nil {
			return laterFrames{}, err
		}
		from = segmentHeaderLen // search the later segments from their first frame
	}

	w.highestSynced = rest.highestSynced
	return rest, nil
}

// eachIntactFrame searches seg from the offset from, and calls visit for each intact frame that is not older than
// w.pos.
func (w *scan) eachIntactFrame(seg *segment, from int64, visit func(offset int64, header frameHeader)) error {
	w.frames.reset(seg.file, seg.size)
	for {
		offset, found, err := w.frames.findFrame(from, seg.crcState, w.pos.LSN)
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return fmt.Errorf("segment %s: %w", seg.path, err)
		}

		visit(offset, found.frameHeader)
		from = offset + found.len()
	}
}

// provenSyncedLSN returns the highest LSN that the frame shows to have been synced. A start frame or a seal also
// vouches for its own LSN, because it is written only after a sync.
func (h *frameHeader) provenSyncedLSN() uint64 {
	if h.kind == kindSegmentStart || h.kind == kindSeal {
		return max(h.syncedLSN, h.lsn)
	}
	return h.syncedLSN
}

// measureTorn returns what recovery discards after an interrupted write: the invalid frame at offset in segment i, if
// any of it was written, and the intact frames after it, as counted in rest.
func (w *scan) measureTorn(i int, offset int64, rest laterFrames) (tornTail, error) {
	seg := w.segments[i]
	tail := tornTail{
		index:  i,
		offset: offset,
		frames: rest.records,
		bytes:  rest.tailBytes,
		isTorn: rest.records > 0,
	}

	w.frames.reset(seg.file, seg.size)
	header, err := w.frames.readBytes(offset, frameHeaderLen)
	switch {
	case errors.Is(err, errShort):
		tail.isTorn = true // the file was cut short: it should have room for a header here
	case err != nil:
		return tornTail{}, fmt.Errorf("segment %s: %w", seg.path, err)
	case [frameHeaderLen]byte(header) != zeroFrame: // the frame was partly written
		tail.isTorn = true
		tail.frames++
		tail.bytes = max(tail.bytes, seg.tornFrameLen(offset, header)) // both are measured from offset
	}
	return tail, nil
}

// tornFrameLen returns the length of the partly written frame at offset or, if that is unknown, of its header.
func (s *segment) tornFrameLen(offset int64, header []byte) int64 {
	decoded, err := decodeFrameHeader(header, s.crcState)
	if err != nil || offset+decoded.len() > s.size {
		return frameHeaderLen
	}
	return decoded.len()
}

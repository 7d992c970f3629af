package ulog

import (
	"bytes"
	"cmp"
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
	found  bool
}

// handleBadHeader handles segment i, whose header is unusable. If it is the newest segment and never held data, the log
// ends before it. Otherwise handleBadHeader returns a *CorruptError.
func (w *scan) handleBadHeader(i int, end *logEnd) error {
	s := w.segments[i]
	if i == len(w.segments)-1 && s.header.bytes <= s.size {
		empty, err := neverWritten(s)
		if err != nil {
			return fmt.Errorf("segment %s: %w", s.path, err)
		}
		if empty {
			if s.size > 0 || i == 0 {
				end.torn = tornTail{index: i, bytes: s.size, found: true}
			}
			return w.checkComplete(*end)
		}
	}
	return w.describeDamage(i, w.corruptError(s.path, 0, s.headerErr))
}

// describeDamage adds the details of the intact records from segment i on to e, and returns e or an I/O error.
func (w *scan) describeDamage(i int, e *CorruptError) error {
	if _, _, err := w.scanRest(i, segmentHeaderLen, e); err != nil {
		return err
	}
	return e
}

// neverWritten reports whether a segment with an unusable header holds no data: its file is shorter than a header
// block, or contains only zeros.
func neverWritten(s *segment) (bool, error) {
	if s.size < segmentHeaderLen {
		return true, nil
	}

	// With any other error, the header could be decoded, so it was written.
	if s.headerErr != errHeader {
		return false, nil
	}

	in := frameReaderFor([]*segment{s})
	in.reset(s.file, s.size)
	for off := int64(0); off < s.size; {
		n := int(min(int64(len(in.buf)), s.size-off))
		b, err := in.readBytes(off, n)
		if err != nil {
			return false, err
		}
		if !bytes.Equal(b, make([]byte, n)) {
			return false, nil
		}
		off += int64(n)
	}
	return true, nil
}

// checkAfterSeal verifies that no segment was begun after the seal frame at offset in segment i. A rollover would have
// overwritten the seal first.
func (w *scan) checkAfterSeal(i int, offset int64, end *logEnd) error {
	for _, s := range w.segments[i+1:] {
		if s.headerErr == nil && s.begun {
			return w.describeDamage(i+1, w.corruptError(w.segments[i].path, offset, errors.New("log continues after a seal")))
		}
	}
	return w.checkComplete(*end)
}

// tornOrCorrupt tells an interrupted write from corruption, when the frame at offset in segment i fails with cause. If
// there is evidence that the missing data was synced, it returns a *CorruptError. Otherwise the log ends here, and any
// torn tail is recorded in end. See "Torn tail or damage" in doc.go.
func (w *scan) tornOrCorrupt(i int, offset int64, cause error, end *logEnd) error {
	s := w.segments[i]
	corruptErr := w.corruptError(s.path, offset, cause)

	// Intact frames further on tell how far the log was synced, which scanRest records in corruptErr.Highest.
	tail, successorBegun, err := w.scanRest(i, offset, corruptErr)
	if err != nil {
		return err
	}

	// A segment is begun only when the one before it is finished and synced, so then all of it must be there. The log
	// must also reach w.after, the position of the checkpoint in the tree file.
	wasSynced := successorBegun || corruptErr.LSN <= corruptErr.Highest
	endsBeforeTree := w.posKnown && w.pos.LSN < w.after.LSN
	if wasSynced || endsBeforeTree {
		return corruptErr
	}

	// The scan began in the middle of this segment and found no record, so the file may be an outdated copy.
	if i == 0 && w.pos == w.after && offset > firstRecordOffset {
		if err := w.checkReaches(s, offset); err != nil {
			return err
		}
	}

	// The write was interrupted. Note how much is discarded, for the recovery's report.
	tail.index, tail.offset = i, offset
	if err := w.measureTorn(s, offset, &tail); err != nil {
		return err
	}
	end.torn = tail
	return w.checkComplete(*end)
}

// scanRest searches for intact frames after an invalid one, at offset in segment i, so that the caller can tell
// corruption from an interrupted write.
//
// It records in corruptErr how many later records exist, and the highest LSN known to be synced. tail is what would be
// discarded if the log ended at offset. successorBegun reports whether a later segment has its start frame.
func (w *scan) scanRest(i int, offset int64, corruptErr *CorruptError) (tail tornTail, successorBegun bool, err error) {
	for j := i; j < len(w.segments); j++ {
		s := w.segments[j]
		if s.headerErr != nil {
			continue
		}

		w.frames.reset(s.file, s.size)
		isSuccessor := j > i
		searchFrom := offset
		for {
			frameOffset, f, err := w.frames.findFrame(searchFrom, s.crcState, w.pos.LSN)
			if errors.Is(err, io.EOF) {
				break
			}
			if err != nil {
				return tail, successorBegun, fmt.Errorf("segment %s: %w", s.path, err)
			}

			corruptErr.Highest = max(corruptErr.Highest, f.provenSyncedLSN())
			isLaterRecord := (f.kind == kindRecord || f.kind == kindGap) && f.lsn > w.pos.LSN
			if isLaterRecord {
				corruptErr.Later++
				corruptErr.LaterLSN = cmp.Or(corruptErr.LaterLSN, f.lsn)
				tail.frames++
				tail.found = true
			}
			if isSuccessor && f.kind == kindStart && frameOffset == segmentHeaderLen {
				successorBegun = true
			}

			searchFrom = frameOffset + f.len()
			if !isSuccessor {
				tail.bytes = searchFrom - offset
			}
		}
		offset = segmentHeaderLen // search the later segments from their first frame
	}

	w.highestSynced = max(w.highestSynced, corruptErr.Highest)
	return tail, successorBegun, nil
}

// provenSyncedLSN returns the highest LSN that the frame shows to have been synced. A start frame or a seal also
// vouches for its own LSN, because it is written only after a sync.
func (h *frameHeader) provenSyncedLSN() uint64 {
	if h.kind == kindStart || h.kind == kindSeal {
		return max(h.synced, h.lsn)
	}
	return h.synced
}

// measureTorn adds the partly written frame at offset to t, the count of frames and bytes that recovery discards. It
// leaves t unchanged if nothing was written there.
func (w *scan) measureTorn(s *segment, offset int64, t *tornTail) error {
	w.frames.reset(s.file, s.size)
	b, err := w.frames.readBytes(offset, frameHeaderLen)
	if errors.Is(err, errShort) {
		t.found = true // a complete segment has space for a header after its last record
		return nil
	}
	if err != nil {
		return fmt.Errorf("segment %s: %w", s.path, err)
	}
	if [frameHeaderLen]byte(b) == zeroFrame {
		return nil
	}

	t.found = true

	// Count at least the header, or the whole frame if the header is intact. t.bytes may already cover later frames.
	t.bytes = max(t.bytes, frameHeaderLen)
	h, err := decodeFrameHeader(b, s.crcState)
	lengthKnown := err == nil && offset+h.len() <= s.size
	if lengthKnown {
		t.bytes = max(t.bytes, h.len())
	}
	t.frames++
	return nil
}

package ulog

import (
	"errors"
	"fmt"
	"log/slog"
	"time"
)

// Position identifies a point in the history: the LSN of a record, and the running checksum of all records up to it.
// Two logs with the same position hold the same records. The zero value is the position before the first record.
type Position struct {
	LSN   uint64
	Chain uint32
}

// Place is a physical location in this log's files. Places differ between nodes; positions do not. The zero value
// means the beginning of the first segment.
type Place struct {
	Segment uint64 // sequence number, which is also the file's name
	Offset  int64  // bytes from the file's beginning
}

// Before reports whether p lies before other.
func (p Place) Before(other Place) bool {
	if p.Segment != other.Segment {
		return p.Segment < other.Segment
	}
	return p.Offset < other.Offset
}

// Record is a record read from the log. Head and Body are valid only until the next record is read.
type Record struct {
	Position
	Place Place // where the frame begins
	Next  Place // where the frame ends
	Head  []byte
	Body  []byte
	// Gap is 0 for a real record. Otherwise this is a placeholder that Repair wrote for Gap lost records, of which the
	// last had this LSN.
	Gap uint64
}

// Limits of one record.
const (
	MaxHeadLen = 1<<24 - 1 // bytes
	MaxBodyLen = 1<<32 - 1 // bytes
)

// DefaultSegmentBytes is the size of a segment's file unless Options say otherwise.
const DefaultSegmentBytes = 64 << 20

// Options are the log's settings. The zero value works.
type Options struct {
	FS           FS                                // OS{} if nil
	SegmentBytes int64                             // size to which segment files grow; 64 MiB if 0, at least 8 KiB
	ZeroAhead    int64                             // bytes to zero-fill ahead of the records, for cheaper syncs; 0: none
	AnyStart     bool                              // start at the oldest existing segment, whatever its position
	KeepOld      bool                              // keep segments before Open's place until Release, for lagging slaves
	Log          *slog.Logger                      // discards if nil
	Progress     func(doneBytes, totalBytes int64) // called periodically while Open reads; may be nil
}

// Recovery reports what Open did.
type Recovery struct {
	Records  int64 // records passed to replay
	Segments int   // segments read
	Clean    bool  // the log was sealed or empty, so nothing had to be rewritten

	// NoSuccessor means that the last segment has an end frame. That is harmless after a crash, but can also mean that
	// later segments are lost.
	NoSuccessor bool

	// These fields describe the discarded torn tail: frames that were written but never synced. CutFile is empty if
	// nothing was discarded. CutFrames counts the torn frame and the intact ones after it.
	CutFrames int
	CutBytes  int64
	CutFile   string
	CutOffset int64
}

// SegmentInfo describes one segment's file.
type SegmentInfo struct {
	Sequence uint64
	Name     string // base name
	Bytes    int64  // size of the file
	FirstLSN uint64 // LSN of its first record, or of the next record if it holds none; 0 for a spare
	Modified time.Time
}

var (
	// ErrFailed is wrapped by the error of a failed write or sync, and of all later ones. The failure is permanent
	// (invariant I7 of package storage). Reads remain possible.
	ErrFailed = errors.New("update log failed")
	// ErrClosed is returned after Close.
	ErrClosed = errors.New("update log closed")
	// ErrReleased is returned for a place or position whose segment was released or never existed.
	ErrReleased = errors.New("no longer in the update log")
	// ErrDiverged is returned for a position that is not in this log's history.
	ErrDiverged = errors.New("position is not in this log's history")
	// ErrNewerFormat is wrapped when a segment was written by a newer version.
	ErrNewerFormat = errors.New("written by a newer qserver")
)

// CorruptError reports that synced data cannot be read back as it was written.
type CorruptError struct {
	File     string // full path
	Offset   int64  // bytes from the file's beginning
	LSN      uint64 // LSN that was expected there
	Highest  uint64 // highest LSN that is known to have been synced
	Later    int    // number of intact records after the corruption
	LaterLSN uint64 // LSN of the first of these, 0 if there is none
	Err      error  // what is wrong at the offset
}

// Error describes the corruption in one line, with its file, its offset and the affected LSNs.
func (e *CorruptError) Error() string {
	text := fmt.Sprintf("%s: damaged at offset %d: %v (expected LSN %d, synced up to LSN %d, %d intact records after it",
		e.File, e.Offset, e.Err, e.LSN, e.Highest, e.Later)
	if e.Later > 0 {
		text += fmt.Sprintf(" from LSN %d", e.LaterLSN)
	}
	return text + ")"
}

// Unwrap returns the cause.
func (e *CorruptError) Unwrap() error { return e.Err }

package cluster

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/hashicorp/raft"

	"qserver/internal/bulk"
	"qserver/storage/replica"
	"qserver/storage/ulog"
)

// A run is a sequence of the store's records, encoded as for slaves. A Raft command entry holds a run, or one part of
// it, followed by this trailer:
//
//	log position before the run               LSN u64, chain u32
//	log position after the run                LSN u64, chain u32
//	term in which the leader staged the run   u64
//	number of this part, and count of parts   u32, u32
//
// A run of more than maxPartBytes is split, because Raft is so slow with large entries that the leader would be
// deposed meanwhile. If a leader is lost before it has stored all parts, every node ignores them.
//
// The log rejects an entry that was staged in another term, because a new leader may have written other records since.
const (
	trailerLen   = 40
	maxPartBytes = 128 << 10
)

// part is a decoded entry. Records holds only this part's bytes, while After and End describe the whole run.
type part struct {
	replica.Run
	term          uint64
	number, total uint32 // the first is 1
}

// splitRun encodes a run (a batch of records) as the data of one or more Raft entries. Each holds up to maxPartBytes of
// the records, followed by a trailer that numbers the part. It clears run.Records to free their memory.
func splitRun(run *replica.Run, term uint64) (entries [][]byte) {
	partCount := (len(run.Records) + maxPartBytes - 1) / maxPartBytes // rounded up
	current := part{Run: *run, term: term, number: 1, total: max(1, uint32(partCount))}
	run.Records = nil

	if current.total == 1 {
		return [][]byte{current.appendTrailer(current.Records)}
	}

	for rest := current.Records; len(rest) > 0; current.number++ {
		size := min(maxPartBytes, len(rest))
		data := make([]byte, 0, size+trailerLen)
		data = append(data, rest[:size]...)
		data = current.appendTrailer(data)

		entries = append(entries, data)
		rest = rest[size:]
	}

	return entries
}

// isLastOfRun reports whether p completes its run.
func (p *part) isLastOfRun() bool { return p.number == p.total }

// appendTrailer appends the trailer that follows the records in p's entry.
func (p *part) appendTrailer(buf []byte) []byte {
	le := binary.LittleEndian

	// The log positions before and after the whole run.
	buf = le.AppendUint64(buf, p.After.LSN)
	buf = le.AppendUint32(buf, p.After.Chain)
	buf = le.AppendUint64(buf, p.End.LSN)
	buf = le.AppendUint32(buf, p.End.Chain)

	// The leader's term, and which part this is, such as 2 of 3.
	buf = le.AppendUint64(buf, p.term)
	buf = le.AppendUint32(buf, p.number)
	return le.AppendUint32(buf, p.total)
}

// errEntryInvalid is wrapped by the errors of parsePart.
var errEntryInvalid = errors.New("invalid entry")

// parsePart decodes an entry's data. The result's Records point into data.
func parsePart(data []byte) (parsed part, err error) {
	if len(data) < trailerLen {
		return parsed, fmt.Errorf("%w: %d bytes are too few for records", errEntryInvalid, len(data))
	}

	le := binary.LittleEndian
	recordsLen := len(data) - trailerLen
	trailer := data[recordsLen:]

	// The fields are in the order in which appendTrailer writes them.
	parsed.After = ulog.Position{LSN: le.Uint64(trailer), Chain: le.Uint32(trailer[8:])}
	parsed.End = ulog.Position{LSN: le.Uint64(trailer[12:]), Chain: le.Uint32(trailer[20:])}
	parsed.Records = data[:recordsLen:recordsLen]
	parsed.term = le.Uint64(trailer[24:])
	parsed.number = le.Uint32(trailer[32:])
	parsed.total = le.Uint32(trailer[36:])

	if parsed.number == 0 || parsed.number > parsed.total {
		return parsed, fmt.Errorf("%w: wrong part number", errEntryInvalid)
	}

	return parsed, nil
}

// runAssembler collects the parts of a run. The zero value is ready for use.
type runAssembler struct {
	run           replica.Run // with the records received so far
	term          uint64      // in which the leader staged the run
	partsReceived uint32
	partsTotal    uint32
}

// reset discards the collected parts.
func (a *runAssembler) reset() { *a = runAssembler{} }

// add reassembles a run, a batch of the store's records that may be split over several Raft entries. It takes the next
// part, and returns the run and true once that is complete. A leader can be lost in the middle of a run, so a first
// part, or a part out of sequence, discards what was collected before.
func (a *runAssembler) add(next part) (run replica.Run, complete bool) {
	if next.total == 1 {
		a.reset()
		return next.Run, true
	}

	// A run is identified by its term and the log position that it follows.
	sameRun := a.term == next.term && a.run.After == next.After
	switch {
	case next.number == 1:
		*a = runAssembler{run: next.Run, term: next.term, partsReceived: 1, partsTotal: next.total}
		buffer := bulk.Make(int(next.total) * maxPartBytes) // large enough for all parts
		a.run.Records = append(buffer[:0], next.Records...)
	case sameRun && next.number == a.partsReceived+1:
		a.partsReceived++
		a.run.Records = append(a.run.Records, next.Records...)
	default:
		a.reset()
		return replica.Run{}, false
	}

	if a.partsReceived < a.partsTotal {
		return replica.Run{}, false
	}

	run = a.run
	a.reset()
	return run, true
}

// readPart reads and decodes the Raft entry at index. ok is false if it has no records. It takes log.mu, so the caller
// must not hold it.
func readPart(log *entryLog, index uint64) (parsed part, ok bool, err error) {
	var logEntry raft.Log
	if err := log.GetLog(index, &logEntry); err != nil {
		return part{}, false, err
	}
	if logEntry.Type != raft.LogCommand {
		return part{}, false, nil // one of Raft's own entries
	}

	parsed, err = parsePart(logEntry.Data)
	return parsed, true, err
}

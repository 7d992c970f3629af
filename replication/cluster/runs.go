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
// the records, followed by a trailer that numbers the part. It clears r.Records to free their memory.
func splitRun(r *replica.Run, term uint64) (entries [][]byte) {
	partCount := (len(r.Records) + maxPartBytes - 1) / maxPartBytes // rounded up
	p := part{Run: *r, term: term, number: 1, total: max(1, uint32(partCount))}
	r.Records = nil
	if p.total == 1 {
		return [][]byte{p.appendTrailer(p.Records)}
	}

	for rest := p.Records; len(rest) > 0; p.number++ {
		n := min(maxPartBytes, len(rest))
		data := make([]byte, 0, n+trailerLen)
		data = append(data, rest[:n]...)
		data = p.appendTrailer(data)
		entries = append(entries, data)
		rest = rest[n:]
	}
	return entries
}

// isLastOfRun reports whether p completes its run.
func (p *part) isLastOfRun() bool { return p.number == p.total }

// appendTrailer appends the trailer that follows the records in p's entry.
func (p *part) appendTrailer(b []byte) []byte {
	le := binary.LittleEndian
	b = le.AppendUint64(b, p.After.LSN)
	b = le.AppendUint32(b, p.After.Chain)
	b = le.AppendUint64(b, p.End.LSN)
	b = le.AppendUint32(b, p.End.Chain)
	b = le.AppendUint64(b, p.term)
	b = le.AppendUint32(b, p.number)
	return le.AppendUint32(b, p.total)
}

// parsePart decodes an entry's data. The result's Records point into b.
func parsePart(b []byte) (p part, err error) {
	if len(b) < trailerLen {
		return p, fmt.Errorf("an entry of %d bytes is too short for records", len(b))
	}
	le := binary.LittleEndian
	n := len(b) - trailerLen
	tail := b[n:]
	p.After = ulog.Position{LSN: le.Uint64(tail), Chain: le.Uint32(tail[8:])}
	p.End = ulog.Position{LSN: le.Uint64(tail[12:]), Chain: le.Uint32(tail[20:])}
	p.Records = b[:n:n]
	p.term = le.Uint64(tail[24:])
	p.number = le.Uint32(tail[32:])
	p.total = le.Uint32(tail[36:])
	if p.number == 0 || p.number > p.total {
		return p, errors.New("an entry has an invalid part number")
	}
	return p, nil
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
func (a *runAssembler) add(p part) (r replica.Run, complete bool) {
	if p.total == 1 {
		a.reset()
		return p.Run, true
	}

	// A run is identified by its term and the log position that it follows.
	sameRun := a.term == p.term && a.run.After == p.After
	switch {
	case p.number == 1:
		*a = runAssembler{run: p.Run, term: p.term, partsReceived: 1, partsTotal: p.total}
		buffer := bulk.Make(int(p.total) * maxPartBytes) // large enough for all parts
		a.run.Records = append(buffer[:0], p.Records...)
	case sameRun && p.number == a.partsReceived+1:
		a.partsReceived++
		a.run.Records = append(a.run.Records, p.Records...)
	default:
		a.reset()
		return replica.Run{}, false
	}

	if a.partsReceived < a.partsTotal {
		return replica.Run{}, false
	}
	r = a.run
	a.reset()
	return r, true
}

// readPart reads an entry of the log. ok is false if it has no records. It takes log.mu, so the caller must not hold
// it.
func readPart(log *entryLog, index uint64) (p part, ok bool, err error) {
	var e raft.Log
	if err := log.GetLog(index, &e); err != nil || e.Type != raft.LogCommand {
		return p, false, err
	}
	p, err = parsePart(e.Data)
	return p, true, err
}

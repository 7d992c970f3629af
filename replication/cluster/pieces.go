package cluster

import (
	"errors"
	"time"

	"github.com/hashicorp/raft"
)

// Raft puts up to 8 MiB into a request, which a slow link or disk cannot take within stallTimeout. So a request is sent
// in pieces that suit the follower's speed. Each piece has its own deadline, and its response shows that the follower
// advances. Written bytes would not show that: socket buffers hold megabytes.

const (
	pieceTime     = stallTimeout * 2 / 5 // how long a piece should take at most
	slowPieceTime = 2 * pieceTime        // after a piece that takes longer, the next one gets more time
	pieceGrowth   = 4                    // the factor by which a piece may exceed the largest before it
)

// sendProgress is what the leader has learned from sending entries to a follower. The zero value starts with the
// smallest piece.
type sendProgress struct {
	maxBytes         int    // size limit of a piece; values below maxPartBytes count as maxPartBytes
	resumeAfter      uint64 // the last entry that the follower accepted before a request failed; 0: none
	needsLongTimeout bool   // the last piece came close to its deadline, so the next one may take up to busyTimeout
}

// nextPieceSize returns how many of the entries fit into the next request to the follower, and their size. The first
// entry always fits.
func (p *sendProgress) nextPieceSize(entries []*raft.Log) (count, bytes int) {
	const minLimit = maxPartBytes // the size of the records in one full entry
	limit := max(p.maxBytes, minLimit)

	for _, logEntry := range entries {
		if count > 0 && bytes+len(logEntry.Data) > limit {
			break
		}

		count++
		bytes += len(logEntry.Data)
	}

	return count, bytes
}

// adaptSizeLimit sets the size limit of the next request to what the follower can take in pieceTime, given that it has
// just accepted bytes in the time took. A small, fast piece never lowers the limit.
func (p *sendProgress) adaptSizeLimit(bytes int, took time.Duration) {
	// For example, a piece that took half of pieceTime could have been twice as large.
	factor := float64(pieceTime) / float64(max(took, time.Nanosecond))
	factor = min(pieceGrowth, factor)
	suitableBytes := int(float64(bytes) * factor)

	tooSlow := took > pieceTime
	if tooSlow || suitableBytes > p.maxBytes {
		p.maxBytes = suitableBytes
	}
}

// sendPieces sends the entries of a Raft request to a follower as several smaller requests, each sized to meet its
// deadline even over a slow link. It leaves the last response in resp. Raft has one such request in flight per
// follower. The entries must have consecutive indexes.
func (t *transport) sendPieces(
	id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	// Continue with what earlier calls have learned: the follower's speed, and how far a failed request got.
	progress := t.loadProgress(id, args.Term)
	defer t.saveProgress(id, args.Term, &progress)

	unsent := *args

	// Skip what the follower accepted before the last request failed. If it has lost those entries since, it rejects
	// the piece.
	if progress.resumeAfter > args.PrevLogEntry {
		accepted := min(int(progress.resumeAfter-args.PrevLogEntry), len(unsent.Entries))
		skipEntries(&unsent, accepted)
	}

	for {
		count, err := t.sendNextPiece(id, target, unsent, resp, &progress)
		if err != nil {
			return err
		}

		if failedToStore(&unsent, resp) {
			// The follower has ignored the commit index along with the entries. Send the index again, so that the
			// follower can compact its log and free disk space.
			sendErr := t.sendWithoutEntries(id, target, unsent, resp)

			// Raft would mistake a rejection for a log conflict, and end up sending a snapshot. Return an error
			// instead.
			return errors.Join(errors.New("the follower could not store the entries"), sendErr)
		}

		// Raft handles all other rejections. It may see a success only once the whole request has been accepted.
		allSent := count == len(unsent.Entries)
		if !resp.Success || allSent {
			progress.resumeAfter = 0
			return nil
		}

		skipEntries(&unsent, count)
		progress.resumeAfter = unsent.PrevLogEntry
	}
}

// loadProgress returns a follower's progress in term, or the zero value if none is stored.
func (t *transport) loadProgress(id raft.ServerID, term uint64) (progress sendProgress) {
	t.node.updateContact(id, term, func(follower *contact) { progress = follower.progress })
	return progress
}

// saveProgress stores a follower's progress, unless a later term has begun.
func (t *transport) saveProgress(id raft.ServerID, term uint64, progress *sendProgress) {
	t.node.updateContact(id, term, func(follower *contact) { follower.progress = *progress })
}

// sendNextPiece sends a follower the first entries of request, and returns their number. limits determines the size and
// timeout of that piece, and is then adapted to how long it took.
func (t *transport) sendNextPiece(id raft.ServerID, target raft.ServerAddress, request raft.AppendEntriesRequest,
	resp *raft.AppendEntriesResponse, limits *sendProgress) (int, error) {
	count, bytes := limits.nextPieceSize(request.Entries)
	request.Entries = request.Entries[:count]

	begin := time.Now()
	err := t.sendPiece(id, target, request, resp, limits.needsLongTimeout)
	took := time.Since(begin)

	limits.needsLongTimeout = took > slowPieceTime
	if err != nil {
		limits.maxBytes = 0 // start again with the smallest piece
		return 0, err
	}

	if resp.Success {
		limits.adaptSizeLimit(bytes, took)
	}
	return count, nil
}

// failedToStore reports whether a follower has rejected a request although it continues the follower's log.
func failedToStore(request *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) bool {
	if resp.Success {
		return false
	}

	logsConflict := resp.NoRetryBackoff // Raft sets this if the previous entry is missing or differs
	sameTerm := resp.Term == request.Term
	continuesLog := resp.LastLog == request.PrevLogEntry
	return !logsConflict && sameTerm && continuesLog
}

// sendWithoutEntries sends only the commit index of request, with the usual deadline.
func (t *transport) sendWithoutEntries(id raft.ServerID, target raft.ServerAddress, request raft.AppendEntriesRequest,
	resp *raft.AppendEntriesResponse) error {
	request.Entries = nil
	return t.sendEntries(t.NetworkTransport, id, target, request, resp)
}

// skipEntries makes a request continue the log after its first count entries. count must be positive.
func skipEntries(request *raft.AppendEntriesRequest, count int) {
	previous := request.Entries[count-1]
	request.Entries = request.Entries[count:]
	request.PrevLogEntry = previous.Index
	request.PrevLogTerm = previous.Term
}

// sendPiece sends one piece. If slow is set, it waits for up to busyTimeout instead of the transport's usual deadline.
func (t *transport) sendPiece(
	id raft.ServerID, target raft.ServerAddress,
	piece raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse, slow bool,
) error {
	send := func(via *raft.NetworkTransport) error { return t.sendEntries(via, id, target, piece, resp) }
	if !slow {
		return send(t.NetworkTransport)
	}

	stallLimit := func() time.Duration { return busyTimeout }
	return t.callWhileProgressing(id, target, stallLimit, send)
}

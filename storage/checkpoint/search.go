package checkpoint

import (
	"cmp"
	"errors"
	"math"

	"qserver/internal/bulk"
	"qserver/storage/queue"
	"qserver/storage/schema"
	"qserver/storage/tree"
)

// Default limits on what one Search call examines. A long read keeps the tree from reusing its free pages.
const (
	SearchRows  = 100_000
	SearchBytes = 64 << 20
)

// SortKey is a message's sort key within its lane, which is sorted by Order and then by ID. Order is the result of
// queue.OrderOf in the ready lane, the due time (Unix ms) in the delayed lane, and the LSN of the burial in the
// dead lane. For a ready message that has a position, the ID field holds that position.
type SortKey struct {
	Order uint64 `json:"Order"`
	ID    uint64 `json:"ID"`
}

// LaneRange says which messages Search returns.
type LaneRange struct {
	Queue uint32
	Lane  queue.TreeLane

	From  SortKey // the first one that may be returned
	Until uint64  // the last Order

	IDs   map[uint64]bool           // if not nil, only these messages
	Match func(row *queue.Row) bool // if not nil, a further filter; row.Body is valid only during the call

	Rows  int   // maximum number of messages returned
	Bytes int64 // approximate limit on the bodies returned
	Cut   int   // bodies are returned up to this length

	MaxSearched int64 // limit on the messages examined; 0 means SearchRows
	MaxLooked   int64 // approximate limit on the bytes examined; 0 means SearchBytes
}

// Found is what a call of Search has found.
type Found struct {
	Rows     []queue.Row
	Searched int64   // messages examined
	Looked   int64   // bytes examined
	Corrupt  int64   // rows, bodies and pages that were skipped
	Next     SortKey // where the following search begins
	Done     bool    // there are no more
}

// Search reads the messages that query selects, in lane order. It may reach a limit before it finds any, so continue
// from found.Next until found.Done is set. It needs no lock.
func (f *File) Search(query LaneRange) (found Found, err error) {
	err = f.View(func(view *tree.View) (err error) {
		found, err = f.search(view, query)
		return err
	})
	return found, err
}

// search reads from view the messages that query selects, in key order. If it stops at one of query's limits,
// found.Done is false and found.Next says where to continue.
func (f *File) search(view *tree.View, query LaneRange) (found Found, err error) {
	state := laneSearch{file: f, view: view, query: query, cursor: query.From}
	if query.IDs != nil {
		// A search by ID jumps between the places where those messages may be stored.
		if state.nextCandidate, err = f.newIDSeeker(view, &query); err != nil {
			return found, err
		}

		first, ok := state.nextCandidate(state.cursor)
		if !ok {
			return Found{Done: true}, nil
		}
		state.cursor = first
	}
	state.found.Done = true // unless visitRow stops at a limit

	err = state.scanLane()
	return state.found, err
}

// laneSearch is the state of one File.search.
type laneSearch struct {
	file  *File
	view  *tree.View
	query LaneRange // Bytes is what is left of that limit
	found Found

	mustSeek         bool // the search continues with a seek to cursor
	cursor           SortKey
	nextCandidate    idSeeker // set for a search by ID
	skippedSinceSeek int      // unwanted rows since the last seek
}

// scanLane visits the messages from s.cursor to the end of the query's range. That takes one scan, unless a search by
// ID seeks past unwanted rows: each seek starts a new scan.
func (s *laneSearch) scanLane() error {
	end := s.query.endKey()
	for s.cursor.Order <= s.query.Until {
		mustSeek, err := s.scanFromCursor(end)
		if err != nil {
			return err
		}
		if !mustSeek {
			break
		}
	}
	return nil
}

// scanFromCursor passes the messages from s.cursor up to the key end to s.visitRow, and corrupt ones to s.noteCorrupt.
// mustSeek reports that visitRow has stopped the scan, and moved s.cursor to where the next one must start.
func (s *laneSearch) scanFromCursor(end []byte) (mustSeek bool, err error) {
	s.mustSeek = false
	s.skippedSinceSeek = 0

	from := schema.MessageKey(s.query.Queue, s.query.Lane, s.cursor.Order, s.cursor.ID)
	err = s.view.ScanIntact(schema.Messages, from, end, s.visitRow, s.noteCorrupt)
	return s.mustSeek, err
}

// endKey returns the first key after the range. A scan ends at this key rather than at the first row past r.Until,
// because many deleted rows may precede that row.
func (r *LaneRange) endKey() []byte {
	if r.Until == math.MaxUint64 {
		return laneEnd(r.Queue, r.Lane)
	}

	const lowestID = 0
	return schema.MessageKey(r.Queue, r.Lane, r.Until+1, lowestID)
}

// visitRow is called for each message that the search scans, and adds it to s.found if the query selects it. It returns
// tree.ErrStop at a limit, or when a search by ID has passed so many unwanted rows that it should seek instead.
func (s *laneSearch) visitRow(key, value []byte) error {
	order, id, err := schema.DecodeMessageKey(key)
	if err != nil {
		return s.file.corruptError("message row", err)
	}

	if s.limitReached() {
		s.found.Next = sortKeyOf(key)
		s.found.Done = false
		return tree.ErrStop
	}

	s.found.Searched++
	if s.query.IDs != nil && !s.query.IDs[id] {
		return s.skipRow(key, order)
	}
	return s.collectIfMatching(key, value)
}

// collectIfMatching adds a message to s.found if the query's filter accepts it, and charges its bytes to the limits.
func (s *laneSearch) collectIfMatching(key, value []byte) error {
	row, matches, err := s.file.decodeIfMatching(s.view, &s.query, key, value, s.noteCorrupt)

	// Count the bytes read, whatever the outcome. A body that is stored separately may be larger than value.
	bytesRead := max(int64(len(value)), int64(row.Size))
	s.found.Looked += bytesRead
	if err != nil {
		return err
	}
	if !matches {
		return nil
	}

	s.query.Bytes -= int64(len(row.Body)) // what the search may still return
	if s.found.Rows == nil {
		maxRows := max(s.query.Rows, 1)
		capacity := min(maxRows, usualRows)
		s.found.Rows = make([]queue.Row, 0, capacity)
	}
	s.found.Rows = append(s.found.Rows, row)
	return nil
}

// limitReached reports whether the search has returned or examined as many rows or bytes as the query allows.
func (s *laneSearch) limitReached() bool {
	resultIsFull := len(s.found.Rows) == s.query.Rows || s.query.Bytes <= 0
	if resultIsFull {
		return true
	}

	// A limit of 0 selects the default.
	maxRowsExamined := cmp.Or(s.query.MaxSearched, SearchRows)
	maxBytesExamined := cmp.Or(s.query.MaxLooked, SearchBytes)
	return s.found.Searched >= maxRowsExamined || s.found.Looked >= maxBytesExamined
}

// skipRow passes over a row that a search by ID does not want. Stepping over a few rows is cheaper than a seek. After
// skipsBeforeSeek of them, it stops the scan, and requests a seek to where a wanted message may be.
func (s *laneSearch) skipRow(key []byte, order uint64) error {
	// Ready messages are sorted by group and priority (order), and then by ID. A wanted ID may be under any order, so a
	// seek can only skip rows within one. Restart the count at each new order.
	if s.query.Lane == queue.LaneReady && order != s.cursor.Order {
		s.skippedSinceSeek = 0
		s.cursor.Order = order
	}

	s.skippedSinceSeek++
	if s.skippedSinceSeek < skipsBeforeSeek {
		return nil
	}

	s.cursor, s.mustSeek = s.nextCandidate(sortKeyOf(key))
	return tree.ErrStop
}

// noteCorrupt counts and logs a corrupt row, body or page that the search skips.
func (s *laneSearch) noteCorrupt(corruption *tree.CorruptError) {
	s.found.Corrupt++
	s.file.logCorrupt(corruption)
}

// usualRows is how many rows a search allocates at once.
const usualRows = 256

// skipsBeforeSeek is how many rows a search by ID skips before it seeks instead. A seek costs about as much as those
// rows.
const skipsBeforeSeek = 8

// decodeIfMatching decodes a message and reports whether query.Match accepts it. If so, row has a copy of the body,
// truncated to query.Cut. A message with a corrupt body is reported to onCorrupt, and does not match.
func (f *File) decodeIfMatching(
	view *tree.View, query *LaneRange, key, value []byte, onCorrupt func(*tree.CorruptError),
) (row queue.Row, matches bool, err error) {
	if row, err = schema.DecodeMessage(key, value); err != nil {
		return row, false, f.corruptError("message row", err)
	}

	if err := f.attachBody(view, &row); err != nil {
		if corruption, ok := errors.AsType[*tree.CorruptError](err); ok {
			onCorrupt(corruption)
			return row, false, nil
		}
		return row, false, err
	}

	if query.Match != nil && !query.Match(&row) {
		return row, false, nil
	}

	keptBytes := min(len(row.Body), query.Cut)
	row.Body = bulk.Append([]byte{}, row.Body[:keptBytes])
	return row, true, nil
}

// Reread returns the current state of rows that Search found for query. It omits those that are gone or no longer
// match.
func (f *File) Reread(query LaneRange, rows []queue.Row) (current []queue.Row, err error) {
	err = f.View(func(view *tree.View) error {
		for i := range rows {
			key := keyInLane(query.Queue, query.Lane, &rows[i])
			value, found, err := view.Get(schema.Messages, key)
			if err = f.ignoreCorruption(err); err != nil {
				return err
			}
			if !found {
				continue
			}

			row, matches, err := f.decodeIfMatching(view, &query, key, value, f.logCorrupt)
			if err != nil {
				return err
			}
			if matches {
				current = append(current, row)
			}
		}
		return nil
	})
	return current, err
}

// keyInLane returns the key that a message has when it is stored in the given lane: as ready, delayed or dead.
func keyInLane(queueNum uint32, lane queue.TreeLane, row *queue.Row) []byte {
	switch lane {
	case queue.LaneReady:
		return schema.AppendReadyKey(nil, queueNum, row.Order(), row.Position(), row.ID)
	case queue.LaneDelayed:
		return schema.MessageKey(queueNum, lane, uint64(row.Due), row.ID)
	default:
		return schema.DeadKey(queueNum, row.Died, row.ID)
	}
}

// ErrorGroups calls visit for every error group of a queue's dead letters. If queueNum is 0, it visits the groups of
// all queues, which may be millions.
func (f *File) ErrorGroups(queueNum uint32, visit func(group *schema.ErrorGroup)) error {
	var from, to []byte // nil bounds select the whole table
	if queueNum != 0 {
		from = schema.QueueKey(queueNum)
		to = schema.QueueKey(queueNum + 1)
	}

	return f.View(func(view *tree.View) error {
		return view.ScanIntact(schema.Errors, from, to, func(key, value []byte) error {
			group, err := schema.DecodeErrorGroup(key, value)
			if err != nil {
				return f.corruptError("error group row", err)
			}

			visit(&group)
			return nil
		}, f.logCorrupt)
	})
}

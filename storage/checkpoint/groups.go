package checkpoint

import (
	"fmt"
	"time"

	"qserver/storage/queue"
	"qserver/storage/schema"
	"qserver/storage/tree"
)

// ReadGroups reads ready messages of message groups into request.Groups. It has two modes:
//
//   - With request.Sweep, it finds the groups in a range of hashes. If it stops early, it lowers request.To.
//   - Otherwise it reads more of the groups already listed. If it stops early, it truncates the list.
//
// limits also selects the queue; its Pri and ID are ignored. The caller must not hold a lock that the callback
// request.Removed takes, such as the index lock.
func (f *File) ReadGroups(limits WindowRange, request *queue.GroupRead) error {
	return f.View(func(view *tree.View) error {
		reader := groupReader{file: f, view: view, limits: limits, read: request, began: time.Now()}
		if request.Sweep {
			return reader.sweep()
		}
		return reader.refill()
	})
}

// groupReader is the state of one ReadGroups call. It always makes progress on its first group, whatever the
// limits.
type groupReader struct {
	file   *File
	view   *tree.View
	limits WindowRange // what is left of the limits
	read   *queue.GroupRead

	began time.Time
}

// budgetSpent reports whether the read has reached one of its limits on rows, bytes or time.
func (g *groupReader) budgetSpent() bool {
	if g.limits.Rows <= 0 || g.limits.Bytes <= 0 || g.limits.SkipBytes <= 0 {
		return true
	}

	hasTimeLimit := g.read.MaxTime > 0
	return hasTimeLimit && time.Since(g.began) > g.read.MaxTime
}

// scan visits the rows of the queue's ready messages, starting at the position `from` and stopping before the group
// whose hash is endHash. For a deleted row, visit receives a nil value.
func (g *groupReader) scan(
	from queue.ReadySortKey, endHash uint64, visit func(at queue.ReadySortKey, key, value []byte, size int) error,
) error {
	visitKey := func(key, value []byte, size int) error {
		order, _, err := schema.DecodeMessageKey(key)
		if err != nil {
			return g.file.corruptError("message row", err)
		}

		position := schema.PlaceInOrder(key) // the ID, unless the message was sent to the back of its queue
		return visit(queue.ReadySortKey{Order: order, ID: position}, key, value, size)
	}

	onLive := func(key, value []byte) error { return visitKey(key, value, len(value)) }
	onDeleted := func(key []byte, size int) error { return visitKey(key, nil, size) }

	startKey := schema.MessageKey(g.limits.Queue, queue.LaneReady, from.Order, from.ID)
	endKey := groupStart(g.limits.Queue, endHash)
	return g.view.ScanWithDeleted(schema.Messages, startKey, endKey, onLive, onDeleted, g.file.logCorrupt)
}

// groupStart returns a lower bound for the keys of the message group with this hash.
func groupStart(queueNum uint32, hash uint64) []byte {
	const firstPriority, lowestID = 0, 0
	order := queue.OrderOf(hash, firstPriority)
	return schema.MessageKey(queueNum, queue.LaneReady, order, lowestID)
}

// collectRow appends a stored message to rows, the result for its message group, unless the message was removed or its
// queue purged. value is nil for a tombstone. A row that cannot be decoded is an error.
//
// Both the messages returned and the bytes skipped are limited. At either limit, collectRow sets rows.Next to the sort
// key at which the next read resumes.
func (g *groupReader) collectRow(
	rows *queue.GroupRows, sortKey queue.ReadySortKey, key, value []byte, bytesRead int,
) error {
	isTombstone := value == nil
	if !isTombstone && g.hasEnough(rows) {
		rows.Next = sortKey
		return nil
	}

	// Skip a removed message, whether or not its removal has reached the tree.
	if isTombstone || g.removalPending(key) {
		g.spendSkipBudget(rows, sortKey, bytesRead)
		return nil
	}

	row, err := schema.DecodeMessage(key, value)
	if err != nil {
		return g.file.corruptError("message row", err)
	}

	// Log and skip a message whose key and value disagree. Once in memory, it would be added to one group and later
	// removed from another.
	sameGroupAndPriority := row.Order() == sortKey.Order
	if !sameGroupAndPriority {
		err := fmt.Errorf("message %d is stored outside its group or priority", row.ID)
		return g.file.ignoreCorruption(g.file.corruptError("message row", err))
	}

	if isPurged(&row, g.limits.PurgedID) {
		g.spendSkipBudget(rows, sortKey, bytesRead)
		return nil
	}

	return g.appendWithBody(rows, &row)
}

// appendWithBody appends a copy of the message to rows and charges it to the budget, unless its body is corrupt.
func (g *groupReader) appendWithBody(rows *queue.GroupRows, row *queue.Row) error {
	if err := g.file.attachBody(g.view, row); err != nil {
		return g.file.ignoreCorruption(err)
	}

	g.limits.Rows--
	copied := g.limits.copyAndCharge(*row)
	rows.Rows = append(rows.Rows, copied)
	return nil
}

// hasEnough reports whether a group has reached the limit on rows or bytes.
func (g *groupReader) hasEnough(rows *queue.GroupRows) bool {
	outOfBytes := len(rows.Rows) > 0 && g.limits.Bytes <= 0 // a group's first row is always read
	return len(rows.Rows) == g.read.Each || outOfBytes
}

// spendSkipBudget ends the read of a group once the budget for skipped rows is spent. That bounds the time taken by a
// long run of deleted rows.
func (g *groupReader) spendSkipBudget(rows *queue.GroupRows, skipped queue.ReadySortKey, size int) {
	g.limits.SkipBytes -= int64(rowScanOverhead + size)
	if g.limits.SkipBytes <= 0 {
		rows.Next = queue.ReadySortKey{Order: skipped.Order, ID: skipped.ID + 1} // the next read resumes after this row
	}
}

// removalPending reports whether the message stored under key has been removed, although the tree still has its row.
func (g *groupReader) removalPending(key []byte) bool {
	_, id, _ := schema.DecodeMessageKey(key) // scan has checked it
	return g.read.Removed != nil && g.read.Removed(id)
}

// hitLimit reports whether a limit has stopped the read of a group, which may therefore have more rows.
func hitLimit(rows *queue.GroupRows) bool { return rows.Next != queue.ReadySortKey{} }

// refill reads the next ready messages of each message group in g.read.Groups into that group's entry. If it runs out
// of rows, bytes or time, it truncates the list to the groups that it has read, which always include the first.
func (g *groupReader) refill() error {
	for i := range g.read.Groups {
		if i > 0 && g.budgetSpent() {
			g.read.Groups = g.read.Groups[:i]
			break
		}

		if err := g.refillGroup(&g.read.Groups[i]); err != nil {
			return err
		}
	}
	return nil
}

// refillGroup reads one group's messages into rows, from rows.From to the group's end or a limit.
func (g *groupReader) refillGroup(rows *queue.GroupRows) error {
	// Messages are sorted by their group's hash, so this group ends where hash+1 begins.
	hash := groupHashOf(rows.From.Order)
	return g.scan(rows.From, hash+1, func(sortKey queue.ReadySortKey, key, value []byte, size int) error {
		if err := g.collectRow(rows, sortKey, key, value, size); err != nil {
			return err
		}

		if hitLimit(rows) {
			return tree.ErrStop
		}
		return nil
	})
}

// seeksAfterLongGroup is how many groups after a long one a sweep assumes to be long too, and seeks past at once.
const seeksAfterLongGroup = 7

// sweep reads the first messages of each group with a hash in [g.read.From, g.read.To), and seeks past the rest of
// a long group. If it runs into its limits, it lowers g.read.To to the first group that it has not read.
func (g *groupReader) sweep() error {
	state := groupSweep{reader: g, seekHash: max(g.read.From, queue.FirstGroupHash), mustSeek: true}

	// Each round is one seek, followed by a scan that lasts until it meets a long group. state.visitRow then sets
	// state.mustSeek, and advances state.seekHash past that group.
	for state.mustSeek && state.seekHash < g.read.To {
		state.mustSeek = false
		state.skippedRows = 0

		const firstPriority = 0
		from := queue.ReadySortKey{Order: queue.OrderOf(state.seekHash, firstPriority)}
		if err := g.scan(from, g.read.To, state.visitRow); err != nil {
			return err
		}
	}

	state.finishGroup()
	return nil
}

// groupSweep is the state of one groupReader.sweep.
type groupSweep struct {
	reader *groupReader

	currentHash uint64          // of the group being read; 0 before the first
	rows        queue.GroupRows // read from that group
	skippedRows int             // stepped over in that group

	mustSeek       bool // the sweep continues with a seek to seekHash
	seekHash       uint64
	eagerSeeksLeft int // see seeksAfterLongGroup
}

// visitRow adds a row to the result for its message group, or skips it if enough of that group has been read. Rows
// arrive sorted by their group's hash. Once the budget is spent, it stops the scan before the next group.
func (s *groupSweep) visitRow(sortKey queue.ReadySortKey, key, value []byte, size int) error {
	if hash := groupHashOf(sortKey.Order); hash != s.currentHash {
		isFirstGroup := s.currentHash == 0
		if !isFirstGroup && s.reader.budgetSpent() {
			s.reader.read.To = hash // tells the caller where the range of groups read ends
			return tree.ErrStop
		}

		s.finishGroup()
		s.rows = queue.GroupRows{From: sortKey}
		s.currentHash = hash
		s.skippedRows = 0
	}

	if hitLimit(&s.rows) {
		return s.skipRow()
	}
	return s.reader.collectRow(&s.rows, sortKey, key, value, size)
}

// skipRow passes over one unneeded row of the current message group. If the group seems long, it stops the scan and
// requests a seek to the next group.
func (s *groupSweep) skipRow() error {
	const longGroupRows = 2 * skipsBeforeSeek

	s.skippedRows++
	switch {
	case s.eagerSeeksLeft > 0: // a recent group was long, so assume that this one is too
		s.eagerSeeksLeft--
	case s.skippedRows < longGroupRows: // stepping over a few rows is cheaper than a seek
		return nil
	default: // this group has turned out to be long
		s.eagerSeeksLeft = seeksAfterLongGroup
	}

	s.mustSeek = true
	s.seekHash = s.currentHash + 1
	return tree.ErrStop
}

// finishGroup adds the current group to the result, unless it is known to be empty.
func (s *groupSweep) finishGroup() {
	if len(s.rows.Rows) > 0 || hitLimit(&s.rows) {
		s.reader.read.Groups = append(s.reader.read.Groups, s.rows)
	}
}

// mayHaveGroups reports whether a queue may have ready messages that belong to a message group. A deleted one counts,
// because skipping those can take long.
func (f *File) mayHaveGroups(view *tree.View, queueNum uint32) (found bool, err error) {
	from := groupStart(queueNum, queue.FirstGroupHash)
	to := laneEnd(queueNum, queue.LaneReady)

	err = f.visitFirstKey(view, from, to, func([]byte) { found = true })
	return found, err
}

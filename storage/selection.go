package storage

import (
	"hash/maphash"
	"math"
	"math/bits"
	"sync/atomic"
	"time"

	"qserver/jobs/jobinfo"
	"qserver/storage/checkpoint"
	"qserver/storage/queue"
	"qserver/storage/settings"
)

// selection describes the messages that a listing, a count or a bulk action applies to. Its methods take no lock.
type selection struct {
	queue  string
	state  MessageState
	filter MessageFilter
	ids    map[uint64]bool           // the filter's IDs; nil: all
	match  func(row *queue.Row) bool // the filter's conditions other than IDs; nil: all

	cutoff           cutoff
	countedAtMS      int64               // see ActionRequest.SelectedMS
	countedIDs       idSet               // the IDs that countAndList found, in memory only; nil: not listed
	runningIDs       idSet               // the IDs that countAndList left out as reserved; they matter only without countedIDs
	spared           map[uint64]bool     // IDs that were updated by job key before a delete was decided
	includeOverdue   bool                // include delayed messages that are due, but not ready yet
	exceptGroupLimit settings.GroupLimit // if set, selects only grouped messages with a different limit

	// A count fills those of the following that are set.
	classTally   *classTally     // the job classes of the counted messages
	previewTally *previewTally   // their states and some samples; needs findings
	findings     *findings       // see enableMatchDetails
	listing      idSet           // their IDs; dropped when it outgrows idEntriesKept
	skipped      idSet           // the reserved IDs, from which it removes those that it counts after all
	uncounted    map[uint64]bool // the IDs that only the list in countedIDs excludes
}

// cutoff excludes what came after a selection was made. Each field is the last value that is included.
type cutoff struct {
	arrival  uint64 // for ready and delayed messages; see selection.arrival
	receipt  uint64 // for reserved messages
	deathLSN uint64 // for dead letters
}

var noCutoff = cutoff{math.MaxUint64, math.MaxUint64, math.MaxUint64}

// forState returns the upper bound that excludes messages which entered this state after the selection was made. Each
// state numbers its messages in its own way. A stored action keeps only the bound for its state.
func (c *cutoff) forState(state MessageState) *uint64 {
	switch state {
	case Reserved:
		return &c.receipt
	case Dead:
		return &c.deathLSN
	}
	return &c.arrival
}

// idSet is a sparse bitmap, with one word for 64 consecutive IDs.
type idSet map[uint64]uint64

// add puts id in the set. For example, ID 130 is bit 2 of word 2.
func (s idSet) add(id uint64) {
	bit := uint64(1) << (id % 64)
	s[id/64] |= bit
}

// has reports whether id is in the set, which may be nil.
func (s idSet) has(id uint64) bool {
	bit := uint64(1) << (id % 64)
	return s[id/64]&bit != 0
}

// remove takes id out of the set, which may be nil.
func (s idSet) remove(id uint64) {
	if !s.has(id) {
		return
	}

	bit := uint64(1) << (id % 64)
	s[id/64] &^= bit
}

// list returns the IDs in no order, or nil if s is nil or has more than limit.
//
// s is a bitmap: bit b of s[i] stands for the ID i*64 + b.
func (s idSet) list(limit int) (ids []uint64) {
	if s == nil {
		return nil
	}

	ids = []uint64{}
	for wordIndex, word := range s {
		for word != 0 {
			lowestBit := uint64(bits.TrailingZeros64(word))
			ids = append(ids, wordIndex*64+lowestBit)
			word &= word - 1 // clears that bit
		}

		if len(ids) > limit {
			return nil
		}
	}
	return ids
}

// newSelection selects the messages that match filter, whenever they arrive.
func newSelection(name string, state MessageState, filter MessageFilter) selection {
	return selection{
		queue:          name,
		state:          state,
		filter:         filter,
		ids:            filter.ids(),
		match:          filter.match(nil), // builds the predicate, without a callback for unreadable bodies
		cutoff:         noCutoff,
		includeOverdue: filter.Live, // Live covers both delayed and ready messages, and so those in between
	}
}

// selectsWaiting reports whether the selection is of waiting messages: ready or delayed ones.
func (sel *selection) selectsWaiting() bool { return sel.state == Ready || sel.state == Delayed }

// arrival returns a sequence number for when a waiting message was enqueued, redriven or sent to the back. A selection
// of several states ignores moves to the back, so that it follows a message through its retries.
func (sel *selection) arrival(row *queue.Row) uint64 {
	if sel.spansStates() {
		return row.Stamp()
	}
	return max(row.Stamp(), row.Position())
}

// spansStates reports whether the selection covers more than one state.
func (sel *selection) spansStates() bool { return sel.filter.AndDelayed || sel.filter.Live }

// states returns the states that the selection covers.
func (sel *selection) states() []MessageState {
	switch {
	case sel.state == Ready && sel.filter.Live:
		return []MessageState{Ready, Delayed, Reserved}
	case sel.state == Ready && sel.filter.AndDelayed:
		return []MessageState{Ready, Delayed}
	}
	return []MessageState{sel.state}
}

// selectsAllLive reports whether the selection covers every ready, delayed and reserved message, with no other filter.
func (sel *selection) selectsAllLive() bool {
	unfiltered := sel.match == nil && sel.ids == nil
	return sel.filter.Live && unfiltered
}

// limitToExistingLocked limits sel to the messages or reservations that exist now. The cutoff for dead letters comes
// from count.
func (s *Store) limitToExistingLocked(sel *selection) {
	sel.cutoff.arrival, sel.cutoff.receipt = s.ix.Latest()
}

// covers reports whether the selection includes row, a ready or delayed message in the selection's queue and state.
//
// A bulk action counts its messages before it starts, and must not touch others that begin to match later. If only the
// list of counted IDs excludes row, covers adds it to sel.uncounted, unless that is nil. The action can then spare the
// message even after a restart has lost the list.
func (sel *selection) covers(row *queue.Row) bool {
	if sel.exceptGroupLimit != 0 { // only grouped messages with another limit are wanted
		hasGroup := row.More != nil && row.More.GroupName != ""
		if !hasGroup || row.More.GroupLimit == sel.exceptGroupLimit {
			return false
		}
	}

	if sel.arrival(row) > sel.cutoff.arrival || sel.spared[row.ID] {
		return false // arrived or updated too late
	}
	if sel.ids != nil && !sel.ids[row.ID] {
		return false // not among the requested IDs
	}
	if sel.match != nil && !sel.match(row) {
		return false
	}

	// The message matches. Check that it was also counted, which must be inferred if the count kept no list.
	if sel.countedIDs == nil {
		return !sel.runningIDs.has(row.ID) && sel.coversByTime(row)
	}
	if sel.countedIDs.has(row.ID) {
		return true
	}

	if sel.uncounted != nil && sel.coversByTime(row) {
		sel.uncounted[row.ID] = true
	}
	return false
}

// coversByTime reports whether row was already in the selected state when the messages were counted, judging by when it
// came due or last failed. It is always true if there was no count, or if a change of state does not matter because sel
// names IDs or spans several states.
func (sel *selection) coversByTime(row *queue.Row) bool {
	neverCounted := sel.countedAtMS == 0
	ignoresStateChanges := sel.ids != nil || sel.spansStates()
	if neverCounted || ignoresStateChanges {
		return true
	}

	if sel.state == Ready {
		return row.Due <= sel.countedAtMS
	}

	if row.More == nil {
		return true // no attempt is recorded
	}
	lastAttemptMS := int64(row.More.Last) * 1000 // Last is in Unix seconds
	return lastAttemptMS <= sel.countedAtMS
}

// maxParsedRows replaces checkpoint.SearchRows for a search that parses bodies, because other searches wait for it.
const maxParsedRows = 10_000

// maxParsedBytes replaces checkpoint.SearchBytes for MessageFilter.Search, which parses whole bodies.
// lockAndRefreshRows must be able to parse the matches again between two checkpoints.
const maxParsedBytes = 4 << 20

// rememberLargeMatch wraps check with a cache of the last large body that matched.
//
// A matching row is checked again whenever a checkpoint has run since it was read. Parsing a large body can outlast the
// interval between checkpoints, so without the cache that might never end. One entry is enough, because each step of a
// search reads at most one such body.
func rememberLargeMatch(check func(body []byte, flags uint32) jobinfo.Result) func([]byte, uint32) jobinfo.Result {
	seed := maphash.MakeSeed()
	var lastMatchHash atomic.Uint64

	return func(body []byte, flags uint32) jobinfo.Result {
		if len(body) < maxParsedBytes {
			return check(body, flags)
		}

		hash := maphash.Bytes(seed, body) ^ uint64(flags)
		if hash == lastMatchHash.Load() {
			return jobinfo.Result{Matched: true}
		}

		result := check(body, flags)
		if result.Matched {
			lastMatchHash.Store(hash)
		}
		return result
	}
}

// maxSearched returns how many messages the next search may read.
func (sel *selection) maxSearched() int64 {
	switch {
	case sel.classTally != nil: // a count by job class has a budget, but must always make progress
		return max(1, min(sel.classTally.rowsLeft, maxParsedRows))
	case sel.filter.parsesBodies():
		return maxParsedRows
	}
	return checkpoint.SearchRows
}

// laneRange returns the query that finds the selected messages on disk, starting at the sort key `from`. It covers one
// lane: a queue's ready, delayed or dead messages. The caller sets the limits on what is returned.
func (sel *selection) laneRange(queueNum uint32, from checkpoint.SortKey, now time.Time) checkpoint.LaneRange {
	query := checkpoint.LaneRange{
		Queue:       queueNum,
		Lane:        lanes[sel.state],
		From:        from,
		Until:       math.MaxUint64,
		IDs:         sel.ids,
		MaxSearched: sel.maxSearched(), // in rows
	}
	if sel.filter.Search != "" {
		query.MaxLooked = maxParsedBytes // a text search parses whole bodies, so it may read fewer bytes at a time
	}

	// Dead letters are sorted by the LSN of their death. Ending the range excludes those that died after the selection
	// was made, which leaves only the user's filter to check.
	if sel.state == Dead {
		query.Until = sel.cutoff.deathLSN
		query.Match = sel.match
		return query
	}

	// For the others, check each message in full: the user's filter, its ID and when it arrived.
	query.Match = sel.covers
	if sel.prefersScanToIDLookups() {
		query.IDs = nil // sel.covers still checks them
	}

	skipsOverdue := sel.state == Delayed && !sel.includeOverdue
	switch {
	case skipsOverdue && from == startOfLane:
		query.From = firstKeyDueAfter(now)
	case sel.state == Ready && sel.filter.GroupName != "":
		query = narrowRangeToGroup(query, sel.filter.GroupName)
	}
	return query
}

// startOfLane is the lowest sort key of any lane.
var startOfLane checkpoint.SortKey

// firstKeyDueAfter returns the lowest sort key that a delayed message can have if it is due after t.
func firstKeyDueAfter(t time.Time) checkpoint.SortKey {
	return checkpoint.SortKey{Order: uint64(t.UnixMilli()) + 1}
}

// narrowRangeToGroup limits a range of ready messages to one message group, whose sort keys (Order) are adjacent. query
// must have no upper bound yet. Its start is kept if an earlier batch has already advanced it into the group.
func narrowRangeToGroup(query checkpoint.LaneRange, groupName string) checkpoint.LaneRange {
	group := keyRangeOfGroup(queue.HashGroup(groupName))
	query.Until = group.Until
	if query.From.Order < group.From {
		query.From = checkpoint.SortKey{Order: group.From}
	}
	return query
}

// prefersScanToIDLookups reports whether sel is for a bulk action on more IDs than fit in one batch. Every batch would
// look up all of the IDs again, so it is cheaper to scan the lane.
func (sel *selection) prefersScanToIDLookups() bool {
	forBulkAction := sel.countedAtMS != 0 // set by the count that precedes the action
	return forBulkAction && len(sel.ids) > messagesPerStep
}

// reservedQuery returns the parameters with which searchReserved finds up to rows selected reservations, starting at
// the receipt from.
func (sel *selection) reservedQuery(from uint64, rows int) reservedQuery {
	query := reservedQuery{
		firstReceipt: from,
		lastReceipt:  sel.cutoff.receipt,
		ids:          sel.ids,
		match:        sel.match,
		loadBodies:   sel.filter.readsBodies(),
		maxMessages:  rows,
		maxBytes:     math.MaxInt,
		maxSearched:  sel.maxSearched(),
	}

	if sel.classTally != nil {
		query.match = sel.classTally.wrapMatch(query.match)
		query.loadBodies = true // a job's class is parsed from its body
	}
	return query
}
